// A node replicates a filesystem to itself, rehearses, and switches over. tests/system/test_replication.py starts it.

import { button, confirm, inBrowser, PASSWORD, row, screenshot, submit, variable, visit } from "./browser.js";

await inBrowser(async (page) => {
  await page.goto(variable("PLEXUS_CONSOLE"));
  await submit(page, { Name: "admin", Password: PASSWORD });
  await visit(page, "Replication");
  await button(page, "Receive a replica").click();
  await submit(page, { Filesystem: "copy", "Keep every snapshot, in hours (optional)": "2" });
  const token = await page.getByText(/^plexus-replication-/).innerText();
  await button(page, "Done").click();
  await page.getByText("All for 2 hours, daily for 30 days").waitFor();

  await button(page, "Replicate a filesystem").click();
  await confirm(page, { Filesystem: "default", "Nodes of the receiver": variable("PLEXUS_RECEIVER"), Token: token });
  await button(page, "Change").click();
  await confirm(page, { "Every, in minutes": "10" });
  await page.getByText("every 10 minutes").waitFor();
  await button(page, "Rehearse").click();
  await confirm(page, { "Name of the writable clone": "drill" });
  await screenshot(page, "replication");

  await button(page, "Switch over").click();
  await confirm(page);
  await page.getByText("Switched", { exact: true }).waitFor();
  await page.getByRole("region", { name: "copy" }).getByRole("button", { name: "Promote" }).click();
  await confirm(page);
  await button(page, "Shares and users").click();
  await page.getByLabel("Switch them on").check();
  await submit(page);
  await row(page, "Share default").getByText("it exists here").waitFor();
});
