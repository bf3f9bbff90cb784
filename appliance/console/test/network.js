// The page Network. It shows the real daemon once. After that the appliance is made up, and no change reaches the
// daemon, so that this machine's network is never touched; tests/iso/install.py changes a real one.

import assert from "node:assert/strict";
import { button, confirm, row, screenshot, submit, visit } from "./browser.js";

const port = { up: true, physical: true, speed_mbit: 10000, addresses: [] };
const interfaces = [
  { ...port, name: "eno1", mac: "02:00:00:00:00:01", addresses: ["192.0.2.57/24", "fe80::ff:fe00:1/64"] },
  { ...port, name: "eno2", mac: "02:00:00:00:00:02" },
];

/** @param {import("playwright-core").Page} page */
export async function changeTheNetwork(page) {
  await visit(page, "Network");
  await page.getByRole("heading", { name: "Interfaces" }).waitFor();
  await screenshot(page, "network-elsewhere");

  /** @type {Record<string, unknown>} */
  const appliance = { settings: {}, dns_in_use: ["192.0.2.2"], clock_synchronized: true };
  /** @type {unknown[]} */
  const requests = [];
  await page.route("**/v1/network{,/*}", (route) => {
    const request = route.request();
    if (request.method() === "PUT") {
      /** @type {unknown} */
      const body = request.postDataJSON();
      requests.push(body);
      Object.assign(appliance, body, { trial: { applied: true, seconds_left: 180 } });
    } else if (request.method() === "POST") {
      requests.push(new URL(request.url()).pathname);
      appliance.trial = null;
    }
    return route.fulfill({ json: { host: "nas1", interfaces, appliance } });
  });
  await row(page, "eno2").waitFor();
  await button(page, "Change").click();
  for (const { name } of interfaces) await page.getByLabel(name).check();
  await page.getByLabel("Address (optional)").fill("192.0.2.5/24");
  await screenshot(page, "network-change");
  await submit(page, { Bond: "802.3ad", "VLAN (optional)": "20", "DNS servers (optional)": "192.0.2.2, 192.0.2.3" });
  await page.getByRole("link", { name: "192.0.2.5" }).waitFor();
  await screenshot(page, "network-trial");
  await button(page, "Keep the settings").click();
  await confirm(page);
  await button(page, "Change").waitFor();
  const settings = { interfaces: ["eno1", "eno2"], bond: "802.3ad", vlan: 20, address: "192.0.2.5/24" };
  assert.deepEqual(requests, [
    { settings: { ...settings, dns: ["192.0.2.2", "192.0.2.3"], ntp: [], search: [] }, confirm_seconds: 180 },
    "/v1/network/confirm",
  ]);
}
