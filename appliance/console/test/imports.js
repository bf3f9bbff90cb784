// An import lists a problem, is repeated, and is removed. tests/system/test_import.py starts it.

import { button, confirm, inBrowser, PASSWORD, row, screenshot, submit, variable, visit } from "./browser.js";

await inBrowser(async (page) => {
  await page.goto(variable("PLEXUS_CONSOLE"));
  await submit(page, { Name: "admin", Password: PASSWORD });
  await visit(page, "Imports");
  await button(page, "Start import").click();
  await confirm(page, { Source: variable("PLEXUS_SOURCE"), Directory: "/new" });
  await page.getByText("Incomplete", { exact: true }).waitFor();
  await screenshot(page, "imports");
  await button(page, "1 problem").click();
  await row(page, "zero").getByText("a directory on one side only").waitFor();
  await button(page, "Done").click();

  await button(page, "Repeat").click();
  await page.getByLabel("Delete what only the target has").check();
  await confirm(page);
  await page.getByText("Complete", { exact: true }).waitFor();
  await page.getByRole("button", { name: /^Remove/ }).click();
  await confirm(page);
  await page.getByText("No imports").waitFor();
});
