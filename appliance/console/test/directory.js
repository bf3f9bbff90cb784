// The page Directory, against the Samba domains that tests/system/test_trusts.py starts.

import { button, confirm, firstLogin, inBrowser, row, screenshot, variable } from "./browser.js";

await inBrowser(async (page) => {
  await firstLogin(page, variable("PLEXUS_URL"), variable("PLEXUS_DATA"));
  await page.goto(`${variable("PLEXUS_URL")}/#/directory`);
  const administrator = { User: "Administrator", Password: variable("DOMAIN_PASSWORD") };
  await button(page, "Join Active Directory").click();
  await confirm(page, { Domain: "corp.test", "Computer name": "WEB", ...administrator });
  await page.getByRole("region", { name: "corp.test" }).getByText("Kerberos").waitFor();

  await button(page, "Add a domain").click();
  await confirm(page, { Domain: "other.test", "Id mapping (optional)": "rid:100000-199999" });
  await row(page, "Accepted").waitFor();
  await button(page, "Change the policy").click();
  await page.getByLabel("Use SID history").check();
  await confirm(page, { "Lowest group id": "500" });
  await button(page, "Register in DNS").click();
  await confirm(page, { "Addresses (optional)": "127.0.0.31" });
  await screenshot(page, "directory");

  await button(page, "Join again").click();
  await page.getByLabel("Certificates (optional)").setInputFiles(variable("DOMAIN_CERTIFICATE"));
  await screenshot(page, "directory-join");
  await confirm(page, { Encryption: "TLS", ...administrator });
  await button(page, "Remove domain other.test").click();
  await confirm(page);
  await row(page, "Removed").waitFor();
});
