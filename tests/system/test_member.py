"""What Windows and macOS expect of a server, alone and in a domain: logons, the RPC services and the administrators."""

import re
import subprocess

import domain
import test_directory
from domain import PASSWORD


def setUpModule():
    domain.isolate()


def create_user(daemon, name, uid, status=0):
    return daemon.plexus("user", "create", name, "--uid", uid, "--gid", 50, "--password-stdin", stdin=PASSWORD, status=status)


def rpc(case, daemon, user, commands, password=PASSWORD):
    command = ["rpcclient", "--configfile=smb.conf", "--use-kerberos=off", "-U", f"{user}%{password}", "127.0.0.1"]
    command += ["-p", str(daemon.ports["smb."]), "-c", commands]
    done = subprocess.run(command, cwd=case.scratch, capture_output=True, text=True, timeout=300, check=False)
    return done.stdout + done.stderr


def assert_answers(case, daemon, user, expected):
    """Each of rpcclient's commands succeeds, and prints what its pattern says."""
    output = rpc(case, daemon, user, ";".join(expected))
    case.assertNotRegex(output, "NT_STATUS|WERR_|DOS code|not found|Usage")
    for pattern in expected.values():
        case.assertRegex(output, pattern)


class Standalone(test_directory.Case):
    def test_the_dialogs_find_the_server_its_shares_and_its_accounts(self):
        daemon = self.daemon()
        create_user(daemon, "Ann Smith", 7)
        daemon.plexus("group", "create", "Büro Köln", "--gid", 50)
        daemon.plexus("group", "add-member", "administrators", "ann smith")
        daemon.plexus("share", "set", "unlisted", "--filesystem", "default", "--hidden", "--guest", "--comment", "Old plans")
        expected = {
            "dsroledominfo": r"Machine Role = \[2\]",
            "wkssvc_wkstagetinfo 101;wkssvc_getjoininformation": r"WORKGROUP \(2\)",
            "getusername": "Account Name: Ann Smith, Authority Name: PLEXUS",
            "enumdomains": r"name:\[Builtin\]",
            "querydominfo": r"Total Users:\s+1\n",
            "enumdomusers": r"user:\[Ann Smith\] rid:\[0x3f6\]",
            "enumdomgroups": r"group:\[Büro Köln\] rid:\[0x44d\]",
            "enumalsgroups builtin": r"group:\[Administrators\] rid:\[0x220\]",
            "querydispinfo": "RID: 0x3f6 acb: 0x00000210 Account: Ann Smith",
            "querydispinfo3 3": "Account: Büro Köln",
            "queryuser 1014": r"group_rid:\s+0x44d",
            "queryusergroups 1014": r"group rid:\[0x44d\]",
            "querygroup 1101": r"Num Members:\s*1",
            "querygroupmem 1101": r"\trid:\[0x3f6\]",
            "queryaliasmem builtin 544": r"sid:\[S-1-5-21-.*-1014\]",
            'samlookupnames domain "ANN SMITH"': r"SMITH: 0x3f6 \(1\)",
            "samlookuprids domain 1101": r"Büro Köln \(2\)",
            "netsharegetinfo unlisted 502": r"(?s)remark:\s+Old plans.*SID: S-1-1-0",
        }
        assert_answers(self, daemon, "ann smith", expected)
        self.assertEqual(re.findall("netname: (.*)", rpc(self, daemon, "ann smith", "netshareenumall")), ["default", "IPC$"])
        self.assertIn("NO_SUCH_USER", rpc(self, daemon, "ann smith", "queryuser 1101"))
        for guest in ["guest", ""]:
            self.assertIn("OBJECT_NAME_NOT_FOUND", rpc(self, daemon, guest, "enumdomusers", password=""))

    def test_names_have_spaces_addresses_and_any_letters(self):
        daemon = self.daemon()
        names = ["Jürgen Weiß", "ann+nas@example.org", "Işık", "Ștefăniță", "Νίκος", "山田 太郎"]
        for uid, name in enumerate(names, 2000):
            create_user(daemon, name, uid)
        self.assertIn("already exists", create_user(daemon, "JÜRGEN weiß", 9, status=1))
        daemon.plexus("share", "set", "team", "--filesystem", "default", "--users", ",".join(names))
        for name in [*names, "JÜRGEN weiß", "example.org\\ann+nas"]:
            self.assert_logs_on(daemon, name)

    def test_a_logon_without_a_name_is_the_guest(self):
        daemon = self.daemon()
        self.assertEqual(self.smb(daemon, "", password=""), "LOGON_FAILURE")
        daemon.plexus("share", "set", "team", "--filesystem", "default", "--guest")
        for dialect in ["SMB2_02", "SMB3_00", "SMB3_11"]:
            self.assertIn("blocks", self.smb(daemon, "", "-m", dialect, "-c", "ls", password=""))
        self.assertEqual(self.smb(daemon, "", share="default", password=""), "ACCESS_DENIED")
        create_user(daemon, "guest", 2000)
        self.assertEqual(self.smb(daemon, "", password=""), "LOGON_FAILURE")

    def test_each_tenant_has_its_own_administrators(self):
        daemon = self.daemon()
        daemon.plexus("tenant", "create", "other")
        create_user(daemon, "ann", 2000)
        create_user(daemon, "nobody", 65534)
        daemon.plexus("group", "add-member", "Administrators", "ann")
        self.assertRegex(daemon.plexus("group", "list"), "administrators +- +ann")
        self.assertRegex(daemon.plexus("--tenant", "other", "group", "list"), r"administrators +-\s*$")
        self.assertIn("guests", daemon.plexus("group", "add-member", "administrators", "nobody", status=1))
        self.assertIn("built in", daemon.plexus("group", "delete", "administrators", status=1))
        self.assertIn("built in", daemon.plexus("group", "create", "administrators", "--gid", 9, status=1))


class Member(test_directory.Domain):
    def set_attribute(self, user, name, value):
        ldif = f"dn: CN={user},CN=Users,DC=corp,DC=test\nchangetype: modify\nreplace: {name}\n{name}: {value}\n"
        domain.run("ldbmodify", "-H", self.dc.root / "private/sam.ldb", stdin=ldif)

    def test_a_member_has_its_own_name_and_passes_on_why_a_logon_fails(self):
        daemon = self.joined()
        create_user(daemon, "carl", 7)
        expected = {
            "lsaquery 3": r"Domain Name: CORP\s+Domain Sid: S-1-5-21-",
            "lsaquery 5": "Domain Name: NAS",
            "lsaquery 12": "DNS Name: corp.test",
            "dsroledominfo": r"Machine Role = \[3\]",
            "wkssvc_getjoininformation": r"CORP \(3\)",
            "getusername": "Account Name: ann, Authority Name: CORP",
            r"lookupnames NAS\\carl PLEXUS\\carl": r"(.*carl S-1-5-21-.*-1014 .*\n){2}",
        }
        assert_answers(self, daemon, "CORP\\ann", expected)
        self.assert_logs_on(daemon, "CORP\\carl", share="default")
        self.assertEqual(self.smb(daemon, "HOME\\stranger"), "LOGON_FAILURE")

        self.share(daemon, "domain users@corp.test")
        self.set_attribute("many", "userWorkstations", "WS01")
        self.assertEqual(self.smb(daemon, "CORP\\many", "-n", "WS02", "-c", "ls"), "INVALID_WORKSTATION")
        self.set_attribute("many", "userAccountControl", 514)
        self.assertEqual(self.smb(daemon, "CORP\\many"), "ACCOUNT_DISABLED")
        self.assertEqual(self.smb(daemon, "CORP\\many", password="wrong"), "LOGON_FAILURE")
        self.set_attribute("bob", "userWorkstations", "WS01")
        self.assertIn("blocks", self.smb(daemon, "CORP\\bob", "-n", "WS01", "-c", "ls"))

    def test_administrators_come_from_the_directory_and_a_name_means_one_user(self):
        daemon = self.joined()
        self.share(daemon, "administrators")
        groups = [f"--group={gid}" for gid in test_directory.gids(daemon, "ann")]
        daemon.plexus("user", "create", "carl", "--uid", 8, "--gid", 8, *groups, "--password-stdin", stdin=PASSWORD)
        for added, removed in [("CORP\\staff", "Staff@corp.test"), ("ann@corp.test", "corp\\ANN")]:
            daemon.plexus("group", "add-member", "administrators", added)
            self.assert_logs_on(daemon, "CORP\\ann")
            for other in ["CORP\\Administrator", "carl"]:
                self.assertEqual(self.smb(daemon, other), "ACCESS_DENIED")
            daemon.plexus("group", "remove-member", "administrators", removed)
            self.assertEqual(self.smb(daemon, "CORP\\ann"), "ACCESS_DENIED")
        for unknown in ["staff", "nothing@corp.test"]:
            self.assertIn("NAME@DOMAIN", daemon.plexus("group", "add-member", "administrators", unknown, status=1))

        self.assertIn("of the directory", create_user(daemon, "ann@corp.test", 7, status=1))
        daemon.plexus("directory", "leave")
        create_user(daemon, "ann@corp.test", 7)
        self.dc.join(daemon, "--reuse-account")
        self.assertEqual(self.smb(daemon, "CORP\\ann", share="default"), "LOGON_FAILURE")
