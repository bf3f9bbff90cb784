// From a fresh package to a restored file. tests/system/test_no_shell.py starts the container and the domain, in which
// ann and carol are in the group staff, and bob is not. smbclient confirms each step from another network namespace.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import {
  button,
  confirm,
  firstLogin,
  inBrowser,
  pick,
  row,
  screenshot,
  submit,
  twice,
  variable,
  visit,
} from "./browser.js";

/** @typedef {import("playwright-core").Page} Page */

const PASSWORD = variable("DOMAIN_PASSWORD");
const CONTENT = "the only copy";
const [ANN, BOB, CAROL] = ["CORP\\ann", "CORP\\bob", "CORP\\carol"];

/**
 * Returns the first NT status, or else what was read.
 * @param {string} user
 * @param {string} share
 * @param {string} commands
 */
function smb(user, share, commands, network = "office", password = PASSWORD) {
  const client = ["smbclient", `//${variable(network.toUpperCase())}.1/${share}`, "-E", "-s", "smb.conf"];
  client.push("--use-kerberos=off", "-t", "120", "-U", `${user}%${password}`, "-c", commands);
  const done = spawnSync("ip", ["netns", "exec", network, ...client], { encoding: "utf8" });
  const status = /NT_STATUS_(\w+)/.exec(done.stdout + done.stderr)?.[1];
  assert.ok(status || done.status === 0, done.stderr);
  return status ?? done.stdout;
}

/** @param {Page} page */
async function serveTheOffice(page) {
  await firstLogin(page, variable("PLEXUS_URL"), variable("PLEXUS_DATA"));
  await submit(page);
  await page.getByLabel("Use the system disk instead").check();
  await submit(page, { "Size in GiB": "0.25" });
  await page.getByLabel(`${variable("OUTSIDE")}.0/24`).uncheck();
  assert.equal(smb("lena", "files", "ls"), "CONNECTION_REFUSED");
  await submit(page);
  await page.getByRole("heading", { name: "Create the first share" }).waitFor();
  await submit(page, { "User name": "lena", ...twice(PASSWORD) });
  await page.getByRole("link", { name: "Go to the dashboard" }).click();
  assert.equal(smb("lena", "files", "put content first; get first -"), CONTENT);
  assert.match(smb("lena", "files", "get first -", "outside"), /^CONNECTION_/);
}

/** @param {Page} page */
async function joinTheDomain(page) {
  assert.equal(smb(ANN, "files", "ls"), "LOGON_FAILURE");
  await visit(page, "Directory");
  await button(page, "Join Active Directory").click();
  await confirm(page, { Domain: "corp.test", "Computer name": "NAS", User: "Administrator", Password: PASSWORD });
  // She logs on now, but a join opens no share.
  assert.equal(smb(ANN, "files", "ls"), "ACCESS_DENIED");
}

/** @param {Page} page */
async function shareWithAGroup(page) {
  await visit(page, "SMB shares");
  await button(page, "Create share").click();
  await page.getByLabel("Create the directory").check();
  await pick(page, "Who may write", "staff@corp.test");
  await confirm(page, { Name: "team", Filesystem: "default" });
  await row(page, "team").waitFor();
  await row(page, "team")
    .getByText(/^Read and write: .*staff@corp\.test/)
    .waitFor();
  await button(page, "Create share").click();
  await page.getByLabel("Purpose").selectOption("Drop box");
  await pick(page, "Who may hand in files", "staff@corp.test");
  await confirm(page, { Name: "inbox", Filesystem: "default" });
  await button(page, "Who can use inbox").click();
  await row(page, "staff@corp.test").getByText("Own files only").waitFor();
  await screenshot(page, "no-shell-who-can-use");
  await button(page, "Done").click();
  assert.equal(smb(ANN, "inbox", "put content essay; get essay -"), CONTENT);
  assert.equal(smb(CAROL, "inbox", "get essay -"), "ACCESS_DENIED");
  await screenshot(page, "no-shell-shares");
  assert.equal(smb(ANN, "team", "mkdir payroll; put content payroll/march"), "");
  assert.equal(smb(CAROL, "team", "put content minutes; get payroll/march -"), CONTENT);
  assert.equal(smb(BOB, "team", "ls"), "ACCESS_DENIED");
  assert.equal(smb("lena", "default", "get team/minutes -"), "ACCESS_DENIED");
}

/** @param {Page} page */
async function restrictADirectory(page) {
  await visit(page, "Files");
  for (const name of ["default", "team", "Permissions of payroll"])
    await page.getByRole("link", { name }).first().click();
  await page.getByLabel("Inherit from the parent directory").uncheck();
  await button(page, "Remove staff@corp.test").click();
  await pick(page, "Add a user or group", "ann@corp.test");
  await page.getByLabel("Rights of ann@corp.test", { exact: true }).selectOption("Modify");
  await page.getByLabel("Existing contents").selectOption("Apply to everything below");
  await button(page, "Review changes").click();
  await row(page, "staff@corp.test").getByText("Loses on 1").waitFor();
  assert.equal(smb(CAROL, "team", "get payroll/march -"), CONTENT, "a preview changes nothing");
  await confirm(page);
  for (const command of ["ls payroll/*", "get payroll/march -", "put content payroll/new", "rename payroll mine"]) {
    assert.equal(smb(CAROL, "team", command), "ACCESS_DENIED", command);
  }
  assert.equal(smb(CAROL, "team", "get minutes -"), CONTENT);
  assert.equal(smb(ANN, "team", "put content payroll/april; get payroll/march -"), CONTENT);
  await pick(page, "User", "carol@corp.test");
  await row(page, "List and read").getByText("Denied").waitFor();
  await screenshot(page, "no-shell-restricted");
}

/** @param {Page} page */
async function restoreADeletedFile(page) {
  await visit(page, "Recycle bin");
  await page.getByLabel("Filesystem", { exact: true }).selectOption("default");
  await button(page, "Settings").click();
  await page.getByLabel("Keep deleted files").check();
  await confirm(page);
  assert.equal(smb(ANN, "team", "del payroll/march; get payroll/march -"), "OBJECT_NAME_NOT_FOUND");
  await page.reload();
  await page.getByRole("searchbox", { name: "Search all entries" }).fill("MARCH");
  await button(page, "Search").click();
  await page.getByRole("heading", { name: "Entries found" }).waitFor();
  await page.getByLabel("Select /team/payroll/march").check();
  await button(page, "Restore selected").click();
  await confirm(page);
  assert.equal(smb(ANN, "team", "get payroll/march -"), CONTENT);
  assert.equal(smb(CAROL, "team", "get payroll/march -"), "ACCESS_DENIED");
}

/** @param {Page} page */
async function restoreADeletedFolder(page) {
  await visit(page, "Snapshots");
  await page.getByLabel("Filesystem", { exact: true }).selectOption("default");
  await page.getByRole("heading", { name: "Snapshots of default" }).waitFor();
  await button(page, "Take snapshot").click();
  await confirm(page, { Name: "monday" });
  assert.equal(smb(ANN, "team", "del payroll/*; rmdir payroll; get payroll/april -"), "OBJECT_PATH_NOT_FOUND");
  await row(page, "monday").getByRole("link", { name: "Browse" }).click();
  await page.getByRole("link", { name: "team" }).first().click();
  await row(page, "payroll").getByRole("button", { name: "Restore" }).click();
  await confirm(page);
  assert.equal(smb(ANN, "team", "get payroll/april -"), CONTENT);
  assert.equal(smb(CAROL, "team", "get payroll/april -"), "ACCESS_DENIED");
}

/** @param {Page} page */
async function disableAUser(page) {
  await visit(page, "Users and groups");
  await button(page, "Disable user lena").click();
  await confirm(page);
  assert.equal(smb("lena", "files", "get first -"), "ACCOUNT_DISABLED");
  await button(page, "Enable user lena").click();
  await confirm(page);
  assert.equal(smb("lena", "files", "get first -"), CONTENT);
}

/** @param {Page} page */
async function changeAPasswordAsAUser(page) {
  const password = "known only to lena";
  await button(page, "Log out").click();
  await page.getByRole("link", { name: "Change your password for shares" }).click();
  await page.getByRole("heading", { name: "Change your password" }).waitFor();
  await screenshot(page, "no-shell-own-password");
  await submit(page, { Name: "lena", "Current password": PASSWORD, ...twice(password) });
  await page.getByText("Your password has been changed.").waitFor();
  assert.equal(smb("lena", "files", "get first -"), "LOGON_FAILURE");
  assert.equal(smb("lena", "files", "get first -", "office", password), CONTENT);
}

writeFileSync("content", CONTENT);
await inBrowser(async (page) => {
  await serveTheOffice(page);
  await joinTheDomain(page);
  await shareWithAGroup(page);
  await restrictADirectory(page);
  await restoreADeletedFile(page);
  await restoreADeletedFolder(page);
  await disableAUser(page);
  await changeAPasswordAsAUser(page);
});
