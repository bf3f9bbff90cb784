// A share for a group: its directory, a restricted subdirectory, transfers of directories, and audit records.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { button, confirm, pick, row, screenshot, visit } from "./browser.js";

/** @typedef {import("playwright-core").Page} Page */

/**
 * @param {Page} page
 * @param {string} scratch
 */
async function transferDirectories(page, scratch) {
  mkdirSync(`${scratch}/in/plans/März`, { recursive: true });
  writeFileSync(`${scratch}/in/plans/März/budget`, "first");
  writeFileSync(`${scratch}/in/plans/goals`, "goals");
  await page.locator("input[webkitdirectory]").setInputFiles(`${scratch}/in/plans`);
  await row(page, "plans").getByText("2 items").waitFor();
  const queue = page.getByRole("region", { name: "Uploads" });
  await queue.waitFor({ state: "detached" });

  // A drop merges into the existing directory, and also brings empty directories.
  writeFileSync(`${scratch}/in/plans/März/budget`, "second");
  mkdirSync(`${scratch}/in/plans/empty`);
  const { x, y } = (await row(page, "plans").boundingBox()) ?? assert.fail("the row is hidden");
  const data = { items: [], files: [`${scratch}/in/plans`], dragOperationsMask: 1 };
  const browser = await page.context().newCDPSession(page);
  for (const type of /** @type {const} */ (["dragEnter", "dragOver", "drop"])) {
    await browser.send("Input.dispatchDragEvent", { type, x: x + 9, y: y + 9, data });
  }
  await button(page, "Replace 2 files").waitFor();
  await screenshot(page, "upload-directory");
  await button(page, "Replace 2 files").click();
  await queue.waitFor({ state: "detached" });

  const [saved] = await Promise.all([
    page.waitForEvent("download"),
    page.getByRole("link", { name: "Download plans" }).click(),
  ]);
  assert.equal(saved.suggestedFilename(), "plans.tar");
  execFileSync("tar", ["-xf", await saved.path(), "-C", scratch]);
  execFileSync("diff", ["-r", `${scratch}/in/plans`, `${scratch}/plans`]);
}

/** @param {Page} page */
async function restrict(page) {
  await page.getByRole("link", { name: "Permissions of plans" }).click();
  await row(page, "staff").getByText("Inherited").waitFor();
  await screenshot(page, "acl-inherited");
  await page.getByLabel("Inherit from the parent directory").uncheck();
  await button(page, "Remove staff").click();
  await pick(page, "Add a user or group", "ann");
  await page.getByLabel("Existing contents").selectOption("Apply to everything below");
  await pick(page, "New owner (optional)", "ann");
  await screenshot(page, "acl-edited");
  await button(page, "Review changes").click();
  await row(page, "staff").getByText("Loses on 4").waitFor();
  await screenshot(page, "acl-review");
  await confirm(page);
  await page.locator(".ownership").getByText("ann").waitFor();
  await pick(page, "User", "ann");
  await row(page, "List and read").getByText("Allowed").waitFor();
  await row(page, "Create and write files").getByText("Denied").waitFor();
}

/**
 * Needs the user ann in the group staff.
 * @param {Page} page
 * @param {string} scratch A directory to create.
 */
export async function shareWithATeam(page, scratch) {
  mkdirSync(scratch);
  await visit(page, "Audit");
  await button(page, "Audit a filesystem").click();
  await confirm(page, { Filesystem: "default", "Send the records to": "File", Path: `${scratch}/audit` });

  await visit(page, "SMB shares");
  await button(page, "Create share").click();
  await page.getByLabel("Create the directory").check();
  await pick(page, "Who may write", "staff");
  await screenshot(page, "share-directory");
  await confirm(page, { Name: "team", Filesystem: "default" });
  await page.getByRole("link", { name: "Permissions of team" }).click();
  await row(page, "staff").waitFor();
  await page.getByRole("link", { name: "Back to the files" }).click();
  await transferDirectories(page, scratch);
  await restrict(page);
  await visit(page, "Files");
  await page.getByRole("link", { name: "default" }).first().click();
  await button(page, "Rename team").click();
  await page.getByText("stop working: share team").waitFor();
  await button(page, "Cancel").click();

  await visit(page, "Audit");
  await row(page, "default")
    .getByText(/^\d\d+$/)
    .first()
    .waitFor();
  await screenshot(page, "audit");
  await button(page, "Remove the audit of default").click();
  await confirm(page);
  await page.getByText("No filesystem is audited").waitFor();
  assert.match(readFileSync(`${scratch}/audit`, "utf8"), /"path":"\/team\/plans"/);
}
