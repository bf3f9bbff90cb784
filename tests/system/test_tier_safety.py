"""The object tier with lost and archived objects, over a slow link, and on a copy of the server."""

import copy
import os
import re
import signal
import subprocess
import time

from harness import Daemon, Owners, long_run, wait_for
from seaweed import ACCESS_KEY, NO_DELAY, SECRET, Proxy
from test_tier import Site, TierCase, content

DATA = content(1, 200_000)


class SafetyCase(TierCase):
    def release(self, site, name):
        """Puts a file into an object of its own, and returns the object's key."""
        before = self.objects()
        site.put(name, DATA)
        site.job("release", name)
        (key,) = self.objects().keys() - before.keys()
        return key

    def check_copy(self, site, nodes):
        daemon = site.daemon
        self.release(site, "file")
        stored = self.objects()

        def exchange(away, back):
            daemon.kill()
            for node in nodes:
                node.data.rename(node.directory / away)
                if not (node.directory / back).exists():
                    subprocess.run(["cp", "-a", away, back], cwd=node.directory, check=True)
                (node.directory / back).rename(node.data)
            daemon.start()

        exchange("original", "copy")
        wait_for("the object to be counted", lambda: daemon.get("/v1/tier")["filesystems"][0]["objects"] == 1)
        site.delete("file")
        wait_for("the object to be retired", lambda: daemon.get("/v1/tier")["filesystems"][0]["objects"] == 0)
        self.assertEqual(self.objects(), stored)
        wait_for("the alert", lambda: "tier_copy" in daemon.alerts())
        exchange("copy", "original")
        self.assert_same(site.get("file"), DATA)
        self.assertFalse(daemon.get("/v1/tier")["is_copy"])
        exchange("original", "copy")
        self.assertIn("left as it is", daemon.plexus("tier", "adopt", stdin="n", status=1))
        self.assertEqual((daemon.get("/v1/tier")["is_copy"], self.objects()), (True, stored))
        nodes[-1].plexus("tier", "adopt", "--yes")
        wait_for("the deletion", lambda: not self.objects() and "tier_copy" not in daemon.alerts())
        site.restart()
        self.assertFalse(daemon.get("/v1/tier")["is_copy"])

    def site_behind(self, intercept, options, refusal="InvalidObjectState"):
        """`intercept` sees each request for the store, and returns whether to refuse it."""
        store = self.store

        class Link(Proxy):
            error_message_format = "<Error><Code>%(message)s</Code></Error>"

            def handle_request(self):
                self.server.store, self.close_connection = store, True
                if intercept(self.command, self.path):
                    self.send_error(403, refusal)
                else:
                    self.forward()

            def end_headers(self):
                self.send_header("Connection", "close")
                super().end_headers()

            def log_message(self, *_):
                pass

            do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = handle_request

        endpoint, daemon = f"http://127.0.0.1:{self.serve(Link)[0]}", self.daemon(options)
        daemon.plexus("object-store", "add", "cold", "--endpoint", endpoint, "--bucket", self.bucket, "--access-key", ACCESS_KEY, stdin=SECRET)
        daemon.plexus("tier", "set", "default", "--store", "cold")
        return Site(daemon)


class Single(SafetyCase):
    def test_a_copy_deletes_no_object_until_it_is_adopted(self):
        site = self.site()
        self.check_copy(site, [site.daemon, *getattr(site.daemon, "others", [])])

    def test_the_files_of_damaged_objects_are_named_and_all_others_are_fetched(self):
        archived = []
        site = self.site_behind(lambda verb, path: verb == "GET" and path.endswith(tuple(archived)), "scrub.period = 4")
        daemon, bad, good = site.daemon, ["a/archived", "b/changed", "missing"], ["a/good", "b/good", "good"]
        keys = {name: self.release(site, name) for name in bad + good}
        daemon.plexus("snapshot", "create", "default", "old")
        daemon.plexus("filesystem", "clone", "default@old", "clone")
        archived.append(keys["a/archived"])
        wait_for("the scrubber", lambda: [it["key"] for it in daemon.get("/v1/tier")["damaged"]] == archived)
        self.store.s3.delete_object(Bucket=self.bucket, Key=keys["missing"])
        self.store.s3.put_object(Bucket=self.bucket, Key=keys["b/changed"], Body=bytes(self.objects()[keys["b/changed"]]))

        output = daemon.plexus("tier", "fetch", "default", status=1)
        self.assertCountEqual(re.findall("cannot read default/buckets/files/(.*)", output), bad)
        for name in good:
            self.assertEqual(site.on_drives(name), len(DATA))
            self.assert_same(site.get(name), DATA)
        paths = {f"{top}/buckets/files/{name}" for top in ["default", "default/.snapshots/old", "clone"] for name in bad}
        wait_for("the files", lambda: set(re.findall("affected file: (.*)", daemon.plexus("tier", "status"))) == paths)
        archived.clear()
        self.assertEqual(site.job("fetch", "a")["moved_bytes"], len(DATA))


class Identical(SafetyCase):
    """Copies that their location does not give away."""

    def setUp(self):
        super().setUp()
        self.original = self.site(name="node-original")
        self.release(self.original, "file")
        self.stored = self.objects()

    def clone(self, pattern="*"):
        """A site that is not started yet, with these files of the running original."""
        source, site = self.original.daemon, copy.copy(self.original)
        site.daemon = Daemon(self.scratch / "copy", NO_DELAY, "128M")
        site.s3 = site.daemon.s3(site.key)
        site.daemon.data.mkdir(mode=0o700)
        source.process.send_signal(signal.SIGSTOP)
        if source.process.returncode is None:
            os.waitid(os.P_PID, source.process.pid, os.WSTOPPED)
        files = [it for it in source.data.glob(pattern) if it.name != "location" and not it.is_socket()]
        subprocess.run(["cp", "-a", *files, site.daemon.data], check=True)
        source.process.send_signal(signal.SIGCONT)
        return site

    def assert_deletes_nothing(self, site):
        def counted():
            return site.daemon.get("/v1/tier")["filesystems"][0]["objects"]

        self.addCleanup(site.daemon.kill)
        site.daemon.start()
        wait_for("the object to be counted", counted)
        site.delete("file")
        wait_for("the object to be retired", lambda: not counted())
        self.assertEqual(self.objects(), self.stored)
        wait_for("the alert", lambda: "tier_copy" in site.daemon.alerts())

    def test_a_clone_beside_its_original_deletes_nothing_and_leaves_the_archive_to_it(self):
        daemon = self.original.daemon
        daemon.plexus("archive", "set", "default", "--store", "cold")
        daemon.plexus("snapshot", "create", "default", "one")
        daemon.plexus("archive", "upload", "default@one")
        daemon.plexus("snapshot", "delete", "default", "one")
        clone = self.clone()
        self.assert_deletes_nothing(clone)
        wait_for("the refusal", lambda: "another copy" in (clone.daemon.get("/v1/archives")["archives"][0]["error"] or ""))
        self.assertEqual(self.objects(), self.stored)
        daemon.plexus("snapshot", "create", "default", "two")
        daemon.plexus("archive", "upload", "default@two")
        self.assert_same(self.original.get("file"), DATA)

    def check_adoption(self, clone):
        self.original.daemon.kill()
        self.assert_deletes_nothing(clone)
        clone.restart()
        self.assertEqual((clone.daemon.get("/v1/tier")["is_copy"], self.objects()), (True, self.stored))
        clone.daemon.plexus("tier", "adopt", "--yes")
        wait_for("the deletion", lambda: not self.objects() and "tier_copy" not in clone.daemon.alerts())

    @long_run("tier")
    def test_a_rolled_back_server_waits_for_its_adoption(self):
        wait_for("the first mark", lambda: any(key.endswith("-signal") for key in self.store.objects(self.bucket)))
        clone, before = self.clone(), self.store.objects(self.bucket)
        self.original.restart()
        wait_for("a further mark", lambda: self.store.objects(self.bucket) != before)
        self.check_adoption(clone)

    @long_run("tier")
    def test_a_recovery_from_drives_waits_for_its_adoption(self):
        # A clean stop brings the drives' copies of the settings up to date.
        self.original.daemon.process.terminate()
        self.original.daemon.process.wait()
        self.check_adoption(self.clone("drive-*"))


@long_run("tier")
class Slow(SafetyCase):
    def test_a_slow_upload_goes_on_while_the_store_answers(self):
        site = self.site_behind(lambda verb, path: verb == "PUT" and "/tier/" in path and time.sleep(12), "tier.wait = 4")
        self.release(site, "file")
        self.assert_same(site.get("file"), DATA)

    def test_a_retained_object_does_not_hold_up_the_deletion_of_others(self):
        retained = []
        site = self.site_behind(lambda verb, path: verb == "DELETE" and path.endswith(tuple(retained)), "", "retention")
        retained.append(self.release(site, "first"))
        self.release(site, "second")
        for name in ["first", "second"]:
            site.delete(name)
        wait_for("the other deletion", lambda: list(self.objects()) == retained)
        self.assertIsNone(site.daemon.get("/v1/tier")["stores"][0]["problem"])

    def test_a_copy_of_a_cluster_deletes_no_object_until_it_is_adopted(self):
        cluster = Owners(self.scratch / "node", NO_DELAY, "128M")
        self.addCleanup(cluster.kill)
        cluster.start()
        self.store.add_to(cluster, "cold", self.bucket)
        cluster.plexus("tier", "set", "default", "--store", "cold")
        self.check_copy(Site(cluster), [cluster, *cluster.others])
