"""Kerberos with an MIT KDC and an imported keytab."""

import contextlib
import json
import os
import struct
from pathlib import Path
from unittest import mock

import domain
import nfs_gss
import realm
import smb_spnego as smb
from harness import long_run
from kerberos_case import Case, failure_of, harness
from nfs_gss import (
    ACCESS,
    BAD_OWNER,
    CONTEXT_PROBLEM,
    CREDENTIAL_PROBLEM,
    MOUNT,
    NFS,
    TOO_WEAK,
    WRONG_SEC,
    flavors,
    xdr,
)
from realm import HOST, Initiator

GSS_FAILURE = 13 << 16


def setUpModule():
    domain.isolate()


class Keytab(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.daemon = cls.start_daemon()
        cls.use_keytab()
        cls.ann, cls.bob = cls.kdc.kinit("ann"), cls.kdc.kinit("bob")

    def smb(self):
        return self.enterContext(contextlib.closing(smb.Client(self.daemon.ports["smb."])))

    def assert_refused(self, cause, token_for):
        with self.logs(cause), self.fails("gss", GSS_FAILURE):
            self.nfs().send_ticket(token_for("nfs"))
        with self.logs(cause):
            self.assertEqual(
                self.smb().setup(smb.init(smb.mech_list(smb.KERBEROS), token_for("cifs")))[0], smb.LOGON_FAILURE
            )

    def test_smbclient_signs_and_encrypts_with_the_session_key(self):
        data = os.urandom(300_000)
        (self.scratch / "data").write_bytes(data)
        ciphers = [f"--option=client smb3 encryption algorithms=AES-{it}" for it in ["128-GCM", "256-GCM", "256-CCM"]]
        cases = [["--client-protection=sign", "-m", dialect] for dialect in ["SMB2_10", "SMB3_02", "SMB3_11"]]
        for number, options in enumerate(cases + [["--client-protection=encrypt", it] for it in ciphers]):
            self.assertEqual(self.smbclient(self.ann, f"put data smb{number}", *options), "ok", options)
            self.assertEqual(self.nfs().owners(f"default/smb{number}"), ("2001", "2001"))
            self.assertEqual(self.nfs().read(f"default/smb{number}"), data)
        self.assertEqual(self.smbclient(None, "ls", "--use-kerberos=off", "-U", f"bob%{harness.PASSWORD}"), "ok")

    def test_spnego_echoes_the_first_oid_and_sends_no_mic_unasked(self):
        for inner in [smb.KERBEROS, smb.MICROSOFT]:
            client, initiator = self.smb(), Initiator(self.ann, f"cifs@{HOST}")
            self.assertIn(smb.mech_list(smb.MICROSOFT, smb.KERBEROS, smb.NTLM), client.offer)
            listed = smb.mech_list(smb.MICROSOFT, smb.KERBEROS, smb.NEGOEX, smb.NTLM)
            status, state, oid, token, mic = client.setup(
                smb.init(listed, initiator.token.replace(smb.KERBEROS, inner))
            )
            self.assertEqual((status, state, oid, mic), (0, b"\0", smb.MICROSOFT, None))
            initiator.finish(token)
            client.sign_with(initiator)
            self.assertEqual(client.connect(), 0)

    def test_spnego_needs_the_mic_unless_kerberos_is_the_first_choice(self):
        listed = smb.mech_list(smb.NEGOEX, smb.KERBEROS)
        for signed, expected in [(listed, 0), (smb.mech_list(smb.KERBEROS), smb.LOGON_FAILURE)]:
            client, initiator = self.smb(), Initiator(self.ann, f"cifs@{HOST}")
            self.assertEqual(client.setup(smb.init(listed, b"other"))[:3], (smb.MORE_PROCESSING, b"\3", smb.KERBEROS))
            status, _, _, token, mic = client.setup(smb.response(initiator.token))
            self.assertEqual(status, smb.MORE_PROCESSING)
            initiator.finish(token)
            initiator.context.verify_signature(listed, mic)
            self.assertEqual(client.setup(smb.response(mic=initiator.context.get_signature(signed)))[0], expected)

    def test_an_expired_ticket_opens_nothing_and_a_new_one_continues_the_session(self):
        def use(env):
            client = self.smb()
            self.assertEqual((client.log_on(Initiator(env, f"cifs@{HOST}")), client.connect()), (0, 0))
            return client, self.nfs(env), {it: Initiator(env, f"{it}@{HOST}").token for it in ["nfs", "cifs"]}

        client, nfs, unused = self.kdc.short_lived("ann", use)
        self.assert_refused("Ticket expired", unused.get)
        with self.fails("auth", CONTEXT_PROBLEM):
            nfs.at("secure")
        self.assertEqual(client.connect(), smb.SESSION_EXPIRED)
        self.assertEqual((client.log_on(Initiator(self.ann, f"cifs@{HOST}")), client.connect()), (0, 0))
        self.assertEqual(client.log_on(Initiator(self.bob, f"cifs@{HOST}")), smb.LOGON_FAILURE)

    def test_bad_tickets_are_refused_with_their_cause(self):
        def used(service):
            initiator = Initiator(self.ann, f"{service}@{HOST}")
            self.assertEqual(self.smb().log_on(initiator), 0)
            return initiator.token

        self.assert_refused("Request is a replay", used)

        def skewed(service):
            env = self.kdc.kinit("ann")
            Initiator(env, f"{service}@{HOST}")
            realm.shift_clock(env, 3600)
            return Initiator(env, f"{service}@{HOST}").token

        self.assert_refused("Clock skew too great", skewed)
        self.kdc.admin("addprinc", "-randkey", "nfs/old.example.test")
        self.daemon.plexus("kerberos", "import", self.kdc.keytab("nfs/old.example.test"))
        self.kdc.admin("cpw", "-randkey", "nfs/old.example.test")
        self.assert_refused("not found in keytab", lambda _: Initiator(self.ann, "nfs@old.example.test").token)
        self.assert_refused("malformed Kerberos token", lambda _: b"\x60\x03abc")
        good = Initiator(self.ann, f"nfs@{HOST}").token
        for at in range(len(good) - 100, len(good), 20):
            with self.fails("gss", GSS_FAILURE):
                self.nfs().send_ticket(good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :])
        self.assertRegex(self.daemon.request("GET", "/metrics").body, rb'tickets_total\{result="refused"\} [1-9]')

    def test_every_flavor_and_key_type_carries_data(self):
        for number, enctype in enumerate(realm.ENCTYPES):
            host = f"nas{number}.example.test"
            self.kdc.admin("addprinc", "-randkey", f"nfs/{host}")
            self.daemon.plexus("kerberos", "import", self.kdc.keytab(f"nfs/{host}", options=["-e", enctype]))
            # The client would otherwise propose its favourite type for the subkey.
            usual = os.environ["KRB5_CONFIG"]
            only = Path(usual).read_text().replace("rdns", f"default_tgs_enctypes = {enctype}\nrdns")
            (self.scratch / f"{enctype}.conf").write_text(only.replace("rdns", f"permitted_enctypes = {enctype}\nrdns"))
            self.kdc.admin("setstr", "krbtgt/EXAMPLE.TEST", "session_enctypes", " ".join(realm.ENCTYPES))
            os.environ["KRB5_CONFIG"] = str(self.scratch / f"{enctype}.conf")
            try:
                client = self.nfs().log_on(self.kdc.kinit("ann"), host)
            finally:
                os.environ["KRB5_CONFIG"] = usual
            self.assertEqual(len(client.initiator.session_key()), 16 if "aes128" in enctype else 32)
            for client.service in [1, 2, 3]:
                for size in [0, 4, 8, 13, 1 << 20]:
                    data, name = os.urandom(size), f"{enctype}-{client.service}-{size}"
                    client.create("secure", name, data)
                    self.assertEqual(client.read(f"secure/{name}"), data)

    def test_changed_and_replayed_calls_are_refused(self):
        client = self.nfs(self.ann)
        putrootfh = (NFS, 4, 1, xdr("", 0, 1, 24))
        for client.service in [2, 3]:
            for at, failure in [(3, ("auth", CREDENTIAL_PROBLEM)), (-9, ("rpc", 4))]:
                message = client.message(*putrootfh)
                message[at] ^= 1
                with self.fails(*failure):
                    client.exchange(message)
        earlier, later = client.message(*putrootfh), client.message(*putrootfh)
        client.exchange(later)
        client.exchange(earlier)
        with self.logs("replayed"), self.assertRaises(ConnectionResetError):
            self.nfs().exchange(earlier)
        client.call(NFS, 4, 0, b"", control=3)
        with self.fails("auth", CREDENTIAL_PROBLEM):
            client.at("")

    def test_an_export_refuses_the_flavors_that_it_does_not_list(self):
        self.export("/private", "krb5p")
        handle, plain, weak = self.nfs(self.ann).handle_of("private"), self.nfs(), self.nfs(self.ann, "krb5i")
        for number, client in enumerate([plain, weak]):
            client.open_session(f"flavors {number}")
            self.assertEqual(failure_of(lambda c=client: c.at("private")), ("nfs", WRONG_SEC))
            self.assertEqual(failure_of(lambda c=client: c.compound(xdr(22, handle), xdr(10))), ("nfs", WRONG_SEC))
            self.assertEqual(failure_of(lambda c=client: c.in_session(xdr(22, handle), xdr(10))), ("nfs", WRONG_SEC))
            self.assertEqual(failure_of(lambda c=client: c.version_3(1, handle)), ("auth", TOO_WEAK))
            self.assertEqual(flavors(client.at("", xdr(33, "private"))), ["krb5p"])
            self.assertEqual(flavors(client.in_session(xdr(22, handle), xdr(52, 0))), ["krb5p"])
        self.assertEqual(flavors(plain.at("", xdr(33, "secure"))), ["krb5p", "krb5i", "krb5"])
        self.assertEqual(flavors(plain.at("", xdr(33, "default"))), ["sys"])
        self.assertEqual(failure_of(lambda: weak.at("default")), ("nfs", WRONG_SEC))
        mounted = plain.call(MOUNT, 3, 1, xdr("/private"))
        self.assertEqual((mounted.word(), mounted.opaque(), mounted.data), (0, handle, xdr(1, 390005)))

    def test_owners_are_names_and_rights_are_the_principal_s(self):
        ann, bob = self.nfs(self.ann), self.nfs(self.bob)
        ann.create("secure", "secret", b"text", 0o600)
        self.assertEqual(bob.owners("secure/secret"), ("ann@example.test", "ann@example.test"))
        self.assertEqual(failure_of(lambda: bob.read("secure/secret")), ("nfs", ACCESS))
        # Bob names Ann's session and open.
        ann.open_session("shared")
        root, file = xdr(22, ann.handle_of("secure")), xdr(22, ann.handle_of("secure/secret"))
        stateid = ann.in_session(root, xdr(18, 0, 0x403, 0, 0, 0, "owner", 0, 0, "secret")).take(16)
        ann.in_session(file, xdr(25, stateid, 0, 0, 9))
        bob.session, bob.slot_sequence = ann.session, ann.slot_sequence
        for operation in [xdr(25, stateid, 0, 0, 9), xdr(38, stateid, 0, 0, 2, "x")]:
            self.assertEqual(failure_of(lambda it=operation: bob.in_session(file, it)), ("nfs", ACCESS))
        self.nfs().set_owners("default/secret", "bob@EXAMPLE.test", "77")
        self.assertEqual(bob.owners("secure/secret"), ("bob@example.test", "77"))
        for owner in ["bob@other.test", "nobody-else@example.test"]:
            self.assertEqual(
                failure_of(lambda it=owner: self.nfs().set_owners("default/secret", it, "0")), ("nfs", BAD_OWNER)
            )
        self.addCleanup(self.daemon.plexus, "kerberos", "set", "--nfs-domain", "auto")
        self.daemon.plexus("kerberos", "set", "--nfs-domain", "none")
        self.assertEqual(bob.owners("secure/secret"), ("2002", "77"))

    def test_only_rules_make_users(self):
        for name in ["root", "Ann"]:
            env = self.kdc.kinit(name)
            self.assert_refused(
                f"{name}@EXAMPLE.TEST is no user", lambda it, env=env: Initiator(env, f"{it}@{HOST}").token
            )
        machine = self.kdc.kinit("host/client.example.test")
        self.nfs(machine).create("secure", "of-machine")
        self.assertEqual(self.nfs().owners("default/of-machine"), ("65534", "65534"))
        self.assertEqual(self.smb().log_on(Initiator(machine, f"cifs@{HOST}")), smb.LOGON_FAILURE)
        self.daemon.plexus("kerberos", "map", "Ann@EXAMPLE.TEST", "bob")
        nfs, client = self.nfs(env), self.smb()
        nfs.create("secure", "mapped")
        self.assertEqual(self.nfs().owners("default/mapped"), ("2002", "2002"))
        self.assertEqual(client.log_on(Initiator(env, f"cifs@{HOST}")), 0)
        self.daemon.plexus("kerberos", "unmap", "Ann@EXAMPLE.TEST")
        harness.wait_for("NFS to refuse", lambda: failure_of(lambda: nfs.at("secure")) == ("auth", CREDENTIAL_PROBLEM))
        harness.wait_for("SMB to refuse", lambda: client.connect() == smb.SESSION_DELETED)

    def test_a_tenant_accepts_only_its_own_keys_and_rules(self):
        def acme(*arguments):
            return self.daemon.plexus("--tenant", "acme", *arguments)

        def at_acme(host):
            client = nfs_gss.Client(self.daemon.ports["nfs."], "127.0.0.30")
            self.addCleanup(client.close)
            return client.log_on(self.ann, host)

        self.daemon.plexus("tenant", "create", "acme", "--address", "127.0.0.30")
        acme("export", "set", "/secure", "--filesystem", "default", "--security", "krb5p")
        self.assertEqual(failure_of(lambda: at_acme(HOST)), ("auth", TOO_WEAK))
        self.kdc.admin("addprinc", "-randkey", "nfs/acme.example.test")
        acme("kerberos", "import", self.kdc.keytab("nfs/acme.example.test"))
        self.assertEqual(failure_of(lambda: at_acme("acme.example.test")), ("gss", GSS_FAILURE))
        acme("user", "create", "anna", "--uid", 7, "--gid", 7, "--password-stdin")
        acme("kerberos", "map", "ann@EXAMPLE.TEST", "anna")
        at_acme("acme.example.test").at("secure")
        self.assertEqual(failure_of(lambda: at_acme(HOST)), ("gss", GSS_FAILURE))
        self.assertEqual(failure_of(lambda: self.nfs().log_on(self.ann, "acme.example.test")), ("gss", GSS_FAILURE))

    def test_commands_refuse_bad_input_and_reveal_no_key(self):
        good = self.keytab.read_bytes()
        entry = b"\0\1\0\1R\0\1a" + struct.pack(">IIBHH", 1, 0, 1, 23, 16) + bytes(16)
        rc4 = b"\5\2" + len(entry).to_bytes(4, "big") + entry
        for content, said in [(b"", "no keytab"), (good[:-9], "no keytab"), (rc4, "no AES key")]:
            (self.scratch / "bad").write_bytes(content)
            self.assertIn(said, self.daemon.plexus("kerberos", "import", self.scratch / "bad", status=1))
        for arguments, said in [
            (["map", "ann"], "NAME@REALM"),
            (["map", "a*@R", "ann"], "NAME@REALM"),
            (["map", "ann@R"], "specify the user"),
            (["map", "ann@R", "carl"], "no user"),
            (["unmap", "ann@R"], "no rule"),
            (["remove", "nfs/x@R"], "no key"),
            (["set", "--nfs-domain", "a b"], "such as example.com"),
        ]:
            self.assertIn(said, self.daemon.plexus("kerberos", *arguments, status=1))
        report = json.loads(self.daemon.plexus("--json", "kerberos", "status"))
        key = {"principal": f"nfs/{HOST}@EXAMPLE.TEST", "version": 2, "encryption_type": realm.ENCTYPES[0]}
        self.assertTrue(report["enabled"] and key in report["keys"], report)
        self.assertIn("keytab=(hidden)", self.daemon.plexus("--json", "events", "--limit", "1000"))
        self.assertEqual((self.daemon.data / "kerberos").stat().st_mode & 0o777, 0o600)


@long_run("directory")
class Cluster(Case):
    def test_keys_reach_every_node_and_can_be_removed(self):
        type(self).daemon = first = self.start_daemon()
        self.use_keytab()
        second, ann = self.start_daemon("second"), self.kdc.kinit("ann")
        with self.fails("auth", TOO_WEAK):
            self.nfs(ann, daemon=second)
        first.plexus("cluster", "create")
        harness.wait_for("the cluster", lambda: first.request("GET", "/v1/nodes").status == 200)
        for node in [second, self.start_daemon("third")]:
            node.plexus("cluster", "join", first.plexus("cluster", "token").strip())
        harness.wait_for("the second node", lambda: not failure_of(lambda: self.nfs(ann, daemon=second).at("secure")))
        client = self.nfs(ann, daemon=second)
        client.owners("secure")
        for service in ["nfs", "cifs"]:
            first.plexus("kerberos", "remove", f"{service}/{HOST}@EXAMPLE.TEST")
        harness.wait_for("the removal", lambda: failure_of(lambda: client.at("secure")) == ("auth", CREDENTIAL_PROBLEM))


class WithoutLibrary(Case):
    def test_the_daemon_serves_passwords_and_raises_an_alert(self):
        type(self).daemon = daemon = self.start_daemon()
        self.use_keytab()
        broken, ann = self.scratch / "libgssapi_krb5.so.2", self.kdc.kinit("ann")
        broken.touch()
        daemon.kill()
        with mock.patch.dict(os.environ, LD_LIBRARY_PATH=str(self.scratch)):
            daemon.start()
        harness.wait_for("the alert", lambda: "kerberos_library_missing" in daemon.alerts())
        self.assertIn("install libgssapi-krb5-2", daemon.plexus("kerberos", "status"))
        self.assertEqual(failure_of(lambda: self.nfs(ann)), ("auth", TOO_WEAK))
        self.assertEqual(self.smbclient(None, "ls", "--use-kerberos=off", "-U", f"bob%{harness.PASSWORD}"), "ok")
        broken.unlink()
        self.assertEqual(self.smbclient(ann, "ls"), "ok")
        harness.wait_for("the alert to end", lambda: "kerberos_library_missing" not in daemon.alerts())


@long_run("directory")
class Ldap(Case):
    def test_the_directory_of_the_realm_needs_no_rule_and_gives_all_groups(self):
        type(self).daemon = self.start_daemon()
        self.open_root()
        kdc = self.start(realm.Kdc(self.scratch))
        kdc.admin("addprinc", "-pw", domain.PASSWORD, "many")
        self.start(domain.Slapd(self.scratch)).join(self.daemon)
        self.daemon.plexus("kerberos", "import", kdc.keytab(f"nfs/{HOST}"))
        self.export("/both", "krb5p,sys")
        self.daemon.plexus("user", "create", "ann", "--uid", 2001, "--gid", 2001, "--password-stdin")
        self.nfs().create("default", "file", b"text", 0o040)
        self.nfs().set_owners("default/file", "ann@example.test", "g999@example.test")
        many, plain = self.nfs(kdc.kinit("many")), self.nfs()
        self.assertEqual(many.owners("both/file"), ("ann@example.test", "g999@example.test"))
        self.assertEqual(plain.owners("both/file"), ("5001", "7999"))
        plain.sys = xdr(0, "test", 5003, 6000, 0)
        self.assertEqual(failure_of(lambda: plain.read("both/file")), ("nfs", ACCESS))
        plain.sys = xdr(0, "test", 5003, 6000, 16, *range(7000, 7016))
        self.assertEqual([many.read("both/file"), plain.read("both/file")], [b"text"] * 2)
        self.assertEqual(failure_of(lambda: self.nfs(kdc.kinit("bob")).read("both/file")), ("nfs", ACCESS))
