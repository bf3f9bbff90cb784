// An administrator's first hour with a new daemon that has three drives and the protection 2+1.

import assert from "node:assert/strict";
import { execSync, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readFileSync } from "node:fs";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import {
  button,
  confirm,
  firstLogin,
  inBrowser,
  PASSWORD,
  row,
  screenshot,
  submit,
  twice,
  variable,
  visit,
} from "./browser.js";
import { chooseNetworks } from "./settings.js";
import { adjustAlerts, inspectUsage } from "./usage.js";
import { shareWithATeam } from "./permissions.js";

/** @typedef {import("playwright-core").Page} Page */

const [url, data] = [variable("PLEXUS_URL"), variable("PLEXUS_DATA")];
const MARKUP_NAME = "<img src=x onerror=alert(1)>";
const REPORT = randomBytes(5 * 1024 * 1024 + 17);

/** Another origin on the same host, so that the browser sends it the same cookies. It is also the webhook. */
const other = createServer((request, response) => {
  void text(request).then((body) => {
    if (request.url === "/hook") hooks.push(body);
    response.setHeader("Content-Type", "text/html").end("<title>other</title>");
  });
}).listen(0, "127.0.0.1");
/** @type {string[]} */
const hooks = [];
await once(other, "listening");
const otherUrl = `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (other.address()).port}`;

/**
 * @param {Page} page
 * @param {string} name
 * @param {Buffer} buffer
 */
const upload = (page, name, buffer) =>
  page.locator("input[type=file][multiple]").setInputFiles({ name, mimeType: "text/html", buffer });

/**
 * @param {Page} page
 * @param {string} name
 */
async function download(page, name) {
  const [file] = await Promise.all([
    page.waitForEvent("download"),
    page.getByRole("link", { name: `Download ${name}` }).click(),
  ]);
  return readFileSync(await file.path());
}

/** @param {Page} page */
async function setAndRemoveAQuota(page) {
  await visit(page, "Quotas");
  await button(page, "Set quota").click();
  await page.getByRole("combobox", { name: "Kind", exact: true }).selectOption("User");
  await page.getByRole("combobox", { name: "User", exact: true }).fill("4321");
  await page.getByRole("listbox").getByText("uid:4321").click();
  await confirm(page, { Filesystem: "default", "Hard limit in GiB (optional)": "2" });
  await row(page, "4321 in default").getByText("of 2").waitFor();
  await screenshot(page, "quotas");
  await row(page, "4321 in default").getByRole("button", { name: "Remove" }).click();
  await confirm(page);
  await page.getByText("No quotas").waitFor();
  await button(page, "Set quota").click();
  await confirm(page, { Kind: "Default user", Filesystem: "default", "Hard limit in GiB (optional)": "3" });
  await row(page, "each user in default").getByRole("button", { name: "Remove" }).click();
  await confirm(page);
  await page.getByText("No quotas").waitFor();
}

/** @param {Page} page */
async function setUp(page) {
  await firstLogin(page, url, data);
  await screenshot(page, "wizard");
  await submit(page);
  await chooseNetworks(page);
  await submit(page, { "Share name": "home", "User name": "ann", ...twice("ann's password") });
  await page.getByRole("heading", { name: "The share home is ready" }).waitFor();
  await screenshot(page, "wizard-done");
  await page.getByRole("link", { name: "Go to the dashboard" }).click();
  await page.getByText("Healthy", { exact: true }).waitFor();
}

/**
 * Returns a function that runs smbclient with the command line that the console shows.
 * @param {Page} page
 */
async function share(page) {
  await visit(page, "Filesystems");
  await button(page, "Create filesystem").click();
  await submit(page, { Name: "home" });
  await page.getByRole("dialog").getByText("filesystem home already exists").waitFor();
  await confirm(page, { Name: "projects", Owner: "ann" });
  await visit(page, "SMB shares");
  await button(page, "Create share").click();
  await page.getByLabel("Create the directory").uncheck();
  await confirm(page, { Name: "projects", Filesystem: "projects" });
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await row(page, "projects").getByRole("button", { name: "Connect" }).click();
  await page.getByRole("group", { name: "smbclient" }).getByRole("button", { name: "Copy" }).click();
  await button(page, "Copied").waitFor();
  await button(page, "Done").click();
  const line = (await page.evaluate(() => navigator.clipboard.readText())).replace("USER", "ann");
  const env = { ...process.env, PASSWD: "ann's password" };
  // It waits for commands until its input ends.
  const idle = spawn(line, { env, shell: true, stdio: ["pipe", "ignore", "inherit"] });
  try {
    await visit(page, "Clients");
    await row(page, "ann").waitFor();
    await screenshot(page, "clients");
    await button(page, "Disconnect").click();
    await confirm(page);
    await page.getByText("No client is connected").waitFor();
  } finally {
    idle.stdin.end();
  }
  return (/** @type {string} */ commands, input = "") =>
    execSync(`${line} -E -c '${commands}'`, { env, input, maxBuffer: 1 << 26, stdio: "pipe" });
}

/**
 * @param {Page} page
 * @param {(commands: string, input?: string) => Buffer} smbclient
 */
async function browse(page, smbclient) {
  smbclient("put - notes.txt", "from SMB");
  await visit(page, "Files");
  await page.getByRole("link", { name: "projects" }).click();
  assert.equal((await download(page, "notes.txt")).toString(), "from SMB");
  await upload(page, "report.bin", REPORT);
  await row(page, "report.bin").waitFor();
  assert.ok(smbclient("get report.bin -").equals(REPORT));

  await upload(page, "notes.txt", Buffer.from("from the browser"));
  await button(page, "Replace").waitFor();
  assert.equal(smbclient("get notes.txt -").toString(), "from SMB");
  await button(page, "Replace").click();
  await row(page, "notes.txt").getByText("16 B").waitFor();
  assert.equal(smbclient("get notes.txt -").toString(), "from the browser");

  await button(page, "New directory").click();
  await confirm(page, { Name: "drafts" });
  smbclient("put - drafts/one", "ann owns the new directory");
  await button(page, "Rename drafts").click();
  await confirm(page, { Name: "plans & #1" });
  await page.getByRole("link", { name: "directory plans & #1" }).click();
  await page.getByRole("link", { name: "Permissions of one" }).click();
  await button(page, "Owner and mode").click();
  await page.getByLabel("Owner: Read").uncheck();
  await screenshot(page, "permissions");
  await confirm(page);
  await page.goBack();
  await row(page, "one").getByText("-w-r--r--").waitFor();
  await page.goBack();
  await row(page, "report.bin").waitFor();
  await screenshot(page, "directory");
  await button(page, "Delete plans & #1").click();
  await confirm(page, { "Type “delete” to confirm": "delete" });
  await row(page, "plans & #1").waitFor({ state: "detached" });
}

/**
 * @param {Page} page
 * @param {(commands: string, input?: string) => Buffer} smbclient
 */
async function deleteSelected(page, smbclient) {
  smbclient("mkdir old; mkdir old/full; mkdir busy");
  await page.reload();
  await page.getByLabel("Select notes.txt").check();
  await page.getByRole("link", { name: "directory old" }).click();
  await row(page, "full").waitFor();
  await page.goBack();
  for (const name of ["busy", "old"]) await page.getByLabel(`Select ${name}`).check();
  await page.getByText("2 selected").waitFor();
  await screenshot(page, "files-selected");
  // The first deletion fails, and the second still runs.
  await page.route(/busy&recursive=false/, (route) => route.fulfill({ status: 409, json: { message: "in use" } }), {
    times: 1,
  });
  await button(page, "Delete selected").click();
  await submit(page, { "Type “delete” to confirm": "delete" });
  await page.getByRole("dialog").getByText("busy: In use").waitFor();
  await button(page, "Done").click();
  await row(page, "old").waitFor({ state: "detached" });
  await button(page, "Delete selected").click();
  await confirm(page);
  await row(page, "busy").waitFor({ state: "detached" });
  assert.equal(smbclient("get notes.txt -").toString(), "from the browser");
}

/**
 * @param {Page} page
 * @param {(commands: string, input?: string) => Buffer} smbclient
 */
async function restoreFromASnapshot(page, smbclient) {
  await visit(page, "Snapshots");
  await page.getByLabel("Filesystem", { exact: true }).selectOption("projects");
  await page.getByRole("heading", { name: "Snapshots of projects" }).waitFor();
  smbclient("mkdir minutes; put - minutes/may", "agreed");
  await button(page, "Take snapshot").click();
  await confirm(page, { Name: "monday" });
  await button(page, "Add schedule").click();
  await page.getByLabel("At a time of day").check();
  await page.getByLabel("Sun", { exact: true }).uncheck();
  await confirm(page, { Name: "daily", "Time of day": "18:30", "Time zone": "Europe/Berlin" });
  await page.getByText("Fri, Sat at 18:30 (Europe/Berlin)").waitFor();
  smbclient("put - notes.txt", "a mistake");
  await button(page, "Changes since monday").click();
  await row(page, "/notes.txt").getByText("Modified").waitFor();
  await button(page, "Done").click();
  await screenshot(page, "snapshots");
  await row(page, "monday").getByRole("link", { name: "Browse" }).click();
  await row(page, "notes.txt").getByRole("button", { name: "Restore" }).click();
  await page.getByLabel("Replace the file").check();
  await confirm(page);
  smbclient("del minutes/may; rmdir minutes");
  await row(page, "minutes").getByRole("button", { name: "Restore" }).click();
  await confirm(page);
  assert.equal(smbclient("get minutes/may -").toString(), "agreed");
  smbclient("del minutes/may; rmdir minutes");
  await screenshot(page, "snapshot-files");
  assert.equal(smbclient("get notes.txt -").toString(), "from the browser");
  await page.getByRole("navigation", { name: "Path" }).getByRole("link", { name: "projects" }).click();
  await page.getByRole("link", { name: "Earlier versions" }).waitFor();
}

/** @param {Page} page */
async function namesAndContentsStayInert(page) {
  const script = Buffer.from("<!doctype html><script>localStorage.ran = 'yes'</script>");
  await upload(page, MARKUP_NAME, script);
  await button(page, `Rename ${MARKUP_NAME}`).click();
  await page.getByRole("heading", { name: `Rename ${MARKUP_NAME}` }).waitFor();
  assert.equal(await page.locator("main img, dialog img").count(), 0);
  await page.keyboard.press("Escape");
  await upload(page, "page.html", script);
  const address = (await page.getByRole("link", { name: "Download page.html" }).getAttribute("href")) ?? "";
  // Going to the address saves the file, and leaves the console where it is.
  const [saved] = await Promise.all([
    page.waitForEvent("download"),
    page.evaluate((to) => location.assign(to), address),
  ]);
  assert.equal(saved.suggestedFilename(), "page.html");
  assert.equal(await page.evaluate(() => localStorage.getItem("ran")), null);
  const headers = (await page.request.get(url + address)).headers();
  assert.equal(headers["content-type"], "application/octet-stream");
  assert.equal(headers["x-content-type-options"], "nosniff");
  assert.match(headers["content-security-policy"] ?? "", /sandbox/);
}

/** @param {Page} page */
async function otherOriginsAreRefused(page) {
  const stranger = await page.context().newPage();
  /** @param {string} route @param {string} method */
  async function sendForm(route, method) {
    await stranger.goto(otherUrl);
    await stranger.setContent(
      `<form method="${method}" action="${url}${route}"><input name="path" value="projects/notes.txt"><button>Send</button></form>`,
    );
    const [response] = await Promise.all([
      stranger.waitForResponse((it) => it.url().startsWith(url)),
      stranger.getByRole("button").click(),
    ]);
    assert.match((await response.request().headerValue("cookie")) ?? "", /plexus-session/);
    assert.equal(response.status(), 403, route);
  }
  await sendForm("/v1/files/directory?path=projects/forged", "POST");
  await sendForm("/v1/drives/0/fail", "POST");
  await sendForm("/v1/files/content", "GET");
  await stranger.goto(otherUrl);
  const read = (/** @type {string} */ to) =>
    fetch(to, { credentials: "include" }).then(
      () => "read",
      () => "blocked",
    );
  assert.equal(await stranger.evaluate(read, `${url}/v1/status`), "blocked");
  await stranger.close();
  assert.equal((await page.request.get(`${url}/v1/files?path=projects/forged`)).status(), 404);
}

/** @param {Page} page */
async function failAndReplaceADrive(page) {
  await visit(page, "Alerts");
  await button(page, "Add webhook").click();
  await confirm(page, { Name: "chat", URL: `${otherUrl}/hook` });
  await button(page, "Test").click();
  await page.getByText("Delivered", { exact: true }).waitFor();
  assert.ok(hooks.length > 0);
  await button(page, "Done").click();

  await visit(page, "Drives");
  await row(page, "Drive 1").getByRole("button", { name: "Fail" }).click();
  await confirm(page, { "Type “drive 1” to confirm": "drive 1" });
  await row(page, "Drive 1").getByText("Failed").waitFor();
  await page.getByText("The rebuild waits for a drive").waitFor();
  await screenshot(page, "drive-failed");
  await visit(page, "Alerts");
  await row(page, "Drive down").waitFor();
  await screenshot(page, "alert");
  await adjustAlerts(page);
  await visit(page, "Dashboard");
  await page.getByText("Degraded", { exact: true }).waitFor();
  await page.getByText("No failure", { exact: true }).waitFor();
  await screenshot(page, "degraded");

  await visit(page, "Drives");
  await button(page, "Replace").click();
  await confirm(page);
  await visit(page, "Dashboard");
  await page.getByText("Healthy", { exact: true }).waitFor();
  await page.locator("dl > div", { hasText: /Rebuilt since the start[\d.]+ MiB/ }).waitFor();
  await inspectUsage(page);
  await visit(page, "Alerts");
  await row(page, "Drive down").waitFor({ state: "detached" });
  await visit(page, "Drives");
  await button(page, "Add drive").click();
  mkdirSync(`${data}-drive`);
  await confirm(page, { Directory: `${data}-drive`, "Size in GiB (optional)": "0.25" });
  await row(page, "Drive 3").getByText("Serving").waitFor();
  await button(page, "Remove drive 3").click();
  await confirm(page);
  await row(page, "Drive 3").waitFor({ state: "detached" });
  await visit(page, "Events");
  await row(page, "File rename").getByText("plans & #1").waitFor();
  await row(page, "Drive fail").waitFor();
}

/** @param {Page} page */
async function grantAccess(page) {
  await visit(page, "NFS exports");
  await button(page, "Create export").click();
  await confirm(page, { Path: "/projects", Filesystem: "projects", Clients: "192.0.2.0/24" });
  await row(page, "192.0.2.0/24").getByText("127.0.0.1:/projects").waitFor();
  await visit(page, "S3 buckets");
  await button(page, "Create key").click();
  await submit(page, { Account: "backup" });
  assert.match(await page.getByRole("group", { name: "Secret key" }).locator("code").innerText(), /^\S{20,}$/);
  await screenshot(page, "secret");
  await button(page, "Done").click();
  await button(page, "Publish a directory").click();
  await confirm(page, { "Bucket name": "projects", Filesystem: "projects", Owner: "backup" });
  await page.getByText("s3 ls s3://projects").waitFor();
  await visit(page, "Users and groups");
  await button(page, "Create group").click();
  await confirm(page, { Name: "staff" });
  await button(page, "Members of staff").click();
  await page.getByLabel("ann", { exact: true }).check();
  await confirm(page);
  await page.getByRole("region", { name: "Users", exact: true }).getByText("staff").waitFor();
  await visit(page, "Administrators");
  await button(page, "Create token").click();
  await submit(page, { Name: "monitor" });
  const token = await page.getByRole("group", { name: "Token", exact: true }).locator("code").innerText();
  const headers = { Authorization: `Bearer ${token}` };
  assert.equal((await fetch(`${url}/v1/status`, { headers })).status, 200);
  assert.equal((await fetch(`${url}/v1/files?path=projects`, { headers })).status, 403);
  await button(page, "Done").click();
  await button(page, "Create login").click();
  await confirm(page, { Name: "viewer", ...twice(PASSWORD) });
}

/** @param {Page} page */
async function backUpAndRestore(page) {
  await visit(page, "Maintenance");
  const buffer = await download(page, "backup");
  assert.ok((await download(page, "bundle")).length > 0);
  await visit(page, "SMB shares");
  await button(page, "Remove share home").click();
  await confirm(page);
  await row(page, "home").waitFor({ state: "detached" });
  await visit(page, "Maintenance");
  await button(page, "Restore").click();
  await page.getByLabel("Backup file").setInputFiles({ name: "backup.json", mimeType: "application/json", buffer });
  await submit(page, { "Type “restore” to confirm": "restore" });
  await button(page, "Done").click();
  await visit(page, "SMB shares");
  await row(page, "home").waitFor();
}

/** @param {Page} page */
async function aStaleDialogIsRefused(page) {
  await visit(page, "SMB shares");
  await button(page, "Edit share home").click();
  const change = {
    headers: { "X-Plexus-Request": "1", "Content-Type": "application/json" },
    method: "PUT",
    body: '{"name":"home","read_only":true}',
  };
  assert.ok(await page.evaluate(async (request) => (await fetch("/v1/shares", request)).ok, change));
  await submit(page);
  await page.getByText("This has changed since the dialog was opened").waitFor();
  await button(page, "Cancel").click();
  await row(page, "home").getByText("Read-only").waitFor();
  await button(page, "Edit share home").click();
  await page.getByLabel("Read-only", { exact: true }).uncheck();
  await confirm(page);
}

/**
 * Opens every page, and returns the names of all buttons on them.
 * @param {Page} page
 * @param {string} prefix
 */
async function tour(page, prefix) {
  const buttons = [];
  const navigation = page.getByRole("navigation", { name: "Pages" });
  for (const link of await navigation.locator("a").allTextContents()) {
    const name = link.replace(/\s*\d+$/, "");
    await visit(page, name);
    assert.ok(await navigation.evaluate((it) => it.scrollHeight <= it.clientHeight), `the navigation fits at ${name}`);
    await page.waitForFunction(() => !document.querySelector(".loading"));
    assert.doesNotMatch(await page.locator("main").innerText(), /could not be|undefined|NaN/, name);
    buttons.push(
      ...(await page.locator("main button").evaluateAll((all) => all.map((it) => it.ariaLabel ?? it.textContent))),
    );
    await screenshot(page, `${prefix}-${name.toLowerCase().replaceAll(" ", "-")}`);
  }
  return buttons;
}

/** @param {Page} page */
async function manageATenant(page) {
  await visit(page, "Tenants");
  await button(page, "Create tenant").click();
  await confirm(page, { Name: "acme", "Addresses (optional)": "127.0.0.2", "MiB/s per node (optional)": "50" });
  await row(page, "acme").getByText("50 MiB/s").waitFor();
  await page.getByRole("link", { name: "Enter acme" }).click();
  await visit(page, "Administrators");
  await button(page, "Create login").click();
  await confirm(page, { Name: "admin", Role: "Administrator", ...twice(PASSWORD) });
  await button(page, "Log out").click();
  await submit(page, { Name: "acme:admin", Password: PASSWORD });
  await page.getByText("Tenant acme").waitFor();
  assert.ok((await tour(page, "tenant")).includes("Create share"));
  await visit(page, "Filesystems");
  await row(page, "default").waitFor();
  assert.equal(await row(page, "projects").count(), 0);
  await button(page, "Log out").click();
  await submit(page, { Name: "admin", Password: PASSWORD });
  await visit(page, "Tenants");
}

/** @param {Page} page */
async function logOutAndReadOnly(page) {
  await button(page, "Dark theme").click();
  await button(page, "Log out").click();
  await page.getByRole("heading", { name: "Log in" }).waitFor();
  for (const route of [
    "status",
    "users",
    "events",
    "backup",
    "files?path=projects",
    "files/content?path=projects/notes.txt",
  ]) {
    assert.equal((await page.request.get(`${url}/v1/${route}`)).status(), 403, route);
  }
  await submit(page, { Name: "viewer", Password: "not the password" });
  await page.getByRole("alert").waitFor();
  await screenshot(page, "login");
  await submit(page, { Password: PASSWORD });
  await page.getByText("Read-only", { exact: true }).first().waitFor();
  const changing = (await tour(page, "viewer")).filter(
    (name) => !/^(Copy|Connect|Who can use .*|\d+ (min|hour|day|week|month)|Sort by .*|Last [\d,]+)$/.test(name ?? ""),
  );
  assert.deepEqual(changing, []);
}

await inBrowser(async (page) => {
  await setUp(page);
  const smbclient = await share(page);
  await browse(page, smbclient);
  await deleteSelected(page, smbclient);
  await restoreFromASnapshot(page, smbclient);
  await namesAndContentsStayInert(page);
  await otherOriginsAreRefused(page);
  await failAndReplaceADrive(page);
  assert.ok(smbclient("get report.bin -").equals(REPORT));
  await grantAccess(page);
  await shareWithATeam(page, `${data}-team`);
  await backUpAndRestore(page);
  await aStaleDialogIsRefused(page);
  await setAndRemoveAQuota(page);
  await manageATenant(page);
  assert.ok((await tour(page, "admin")).includes("Create share"));
  await logOutAndReadOnly(page);
}).finally(() => other.close());
