"""Clones, and snapshots as buckets. Needs root."""

import json
import os
import shutil
import subprocess
import time
import urllib.error
import urllib.request

from botocore.exceptions import ClientError
from harness import REPOSITORY, TIMEOUT_SECONDS, long_run, wait_for
from trees import TreeCase, describe, overwrite

MIB = 1 << 20
NOBODY = 65534


def filesystems(daemon):
    return {it["name"]: it for it in daemon.get("/v1/filesystems")["filesystems"]}


def chunks(daemon):
    return json.loads(daemon.plexus("--json", "fsck"))["chunks"]


class Clones(TreeCase):
    def test_clones_outlive_their_origin_and_leave_no_chunk(self):
        daemon = self.daemon()
        daemon.plexus("filesystem", "create", "data")
        data = self.mount(daemon, "data")
        (data / "a/b").mkdir(parents=True)
        (data / "a/large").write_bytes(os.urandom(8 * MIB))
        for number in range(20):
            (data / f"a/b/{number}").write_bytes(os.urandom(500 * number))
        os.link(data / "a/large", data / "link")
        daemon.plexus("snapshot", "create", "data", "one")
        then = describe(data)
        overwrite(data / "a/large", 0, os.urandom(8 * MIB))

        self.assertIn("no snapshot two", daemon.plexus("filesystem", "clone", "data@two", "work", status=1))
        self.assertIn("already exists", daemon.plexus("filesystem", "clone", "data@one", "data", status=1))
        self.assertIn("filesystem name", daemon.plexus("filesystem", "clone", "data@one", "a:b", status=1))
        daemon.plexus("filesystem", "clone", "data@one", "work")
        self.assertIn("work is a clone of data@one", daemon.plexus("filesystem", "list"))
        work = self.mount(daemon, "work")
        self.assertEqual(describe(work), then)
        used = 8 * MIB + 500 * sum(range(20))
        wait_for("the usage", lambda: [filesystems(daemon)["work"][key] for key in ["used", "inodes"]] == [used, 24])

        overwrite(work / "link", MIB + 1, os.urandom(MIB))
        shutil.rmtree(work / "a/b")
        (work / "a").rename(work / "c")
        (work / "new").write_bytes(os.urandom(MIB))
        self.assertEqual(describe(data / ".snapshots/one"), then)
        daemon.plexus("snapshot", "create", "work", "two")
        daemon.plexus("filesystem", "clone", "work@two", "trial")
        now = describe(work)

        daemon.plexus("snapshot", "delete", "data", "one")
        self.assertIn("stay for clones: 1", daemon.plexus("snapshot", "list", "data"))
        for name in ["data", "work"]:
            daemon.plexus("filesystem", "delete", name, "--yes", "--force")
        daemon.kill()
        daemon.start()
        self.assertEqual(set(filesystems(daemon)), {"default", "trial"})
        self.assertEqual(
            filesystems(daemon)["trial"]["origin"], {"filesystem": "work", "deleted": True, "snapshot": None}
        )
        self.assertEqual(describe(self.mount(daemon, "trial")), now)
        self.assertGreater(chunks(daemon), 0)
        daemon.plexus("filesystem", "delete", "trial", "--yes", "--force", "--wait")
        wait_for("the last chunk", lambda: chunks(daemon) == 0)

    def test_the_data_of_a_deleted_origin_are_rebuilt(self):
        daemon = self.daemon('drives = 3\nprotection = "2+1"')
        daemon.plexus("filesystem", "create", "data")
        content = os.urandom(6 * MIB)
        daemon.request(
            "PUT", "/v1/buckets", {"name": "data", "filesystem": "data", "owner": (key := daemon.s3_key())["name"]}
        )
        daemon.s3(key).put_object(Bucket="data", Key="file", Body=content)
        daemon.plexus("snapshot", "create", "data", "one")
        daemon.plexus("filesystem", "clone", "data@one", "work")
        daemon.plexus("filesystem", "delete", "data", "--yes", "--force")
        first, second, _ = (it["id"] for it in daemon.get("/v1/drives")["drives"])
        daemon.request("POST", f"/v1/drives/{first}/fail").json()
        daemon.request("POST", f"/v1/drives/{first}/replace").json()
        wait_for("the rebuild", lambda: daemon.get("/v1/status")["health"] == "healthy")
        daemon.plexus("fsck")
        daemon.request("POST", f"/v1/drives/{second}/fail").json()
        self.assertTrue((self.mount(daemon, "work") / "file").read_bytes() == content)

    def test_a_snapshot_is_a_read_only_bucket_of_its_owner(self):
        daemon = self.daemon()
        s3 = daemon.s3(daemon.s3_key())
        s3.create_bucket(Bucket="live", ACL="public-read")
        etag = s3.put_object(Bucket="live", Key="a/old", Body=b"old" * 9000, ACL="public-read")["ETag"]
        daemon.plexus("snapshot", "create", "default", "one")
        s3.delete_object(Bucket="live", Key="a/old")
        publish = ["bucket", "set", "past", "--filesystem", "default", "--path", "/buckets/live", "--snapshot"]
        self.assertIn("no snapshot two", daemon.plexus(*publish, "two", status=1))
        daemon.plexus(*publish, "one")
        daemon.kill()
        daemon.start()
        self.assertRegex(daemon.plexus("bucket", "list"), r"past +default@one +/buckets/live +main")
        self.assertEqual([it["Name"] for it in s3.list_buckets()["Buckets"]], ["live", "past"])
        self.assertEqual([it["Key"] for it in s3.list_objects_v2(Bucket="past")["Contents"]], ["a/old"])
        self.assertEqual([it["Key"] for it in s3.list_object_versions(Bucket="past")["Versions"]], ["a/old"])
        self.assertNotIn("Uploads", s3.list_multipart_uploads(Bucket="past"))
        found = s3.get_object(Bucket="past", Key="a/old")
        self.assertEqual((found["ETag"], found["Body"].read()), (etag, b"old" * 9000))
        s3.copy_object(Bucket="live", Key="back", CopySource="past/a/old")
        for change in [
            lambda: s3.put_object(Bucket="past", Key="new", Body=b"new"),
            lambda: s3.delete_object(Bucket="past", Key="a/old"),
            lambda: s3.create_multipart_upload(Bucket="past", Key="new"),
            lambda: s3.put_object_tagging(Bucket="past", Key="a/old", Tagging={"TagSet": [{"Key": "k", "Value": "v"}]}),
            lambda: s3.put_bucket_versioning(Bucket="past", VersioningConfiguration={"Status": "Enabled"}),
        ]:
            self.assertRaisesRegex(ClientError, "AccessDenied", change)
        anonymous = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for path in ["past", "past/a/old"]:
            url = f"http://127.0.0.1:{daemon.ports['s3.']}/{path}"
            self.assertRaisesRegex(urllib.error.HTTPError, "403", anonymous.open, url)
        daemon.plexus("snapshot", "delete", "default", "one")
        self.assertRaisesRegex(ClientError, "NoSuchBucket", s3.list_objects_v2, Bucket="past")


@long_run("clones")
class PostgreSQL(TreeCase):
    """tests/scripts/prepare-postgresql installs it. It listens only on a socket in the scratch directory."""

    def run_as_nobody(self, program, *arguments):
        command = [REPOSITORY / "target/peers/postgresql/bin" / program, *map(str, arguments)]
        environment = {"PGHOST": str(self.sockets), "PGUSER": "test", "PGDATABASE": "postgres", "LC_ALL": "C"}
        options = {"user": NOBODY, "group": NOBODY, "extra_groups": [], "cwd": self.sockets, "env": environment}
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)
        self.addCleanup(process.communicate)
        self.addCleanup(process.terminate)
        return process

    def postgres(self, program, *arguments):
        process = self.run_as_nobody(program, *arguments)
        output, _ = process.communicate(timeout=5 * TIMEOUT_SECONDS)
        self.assertEqual(process.returncode, 0, output)
        return output

    def start(self, directory, port):
        options = ["-D", directory, "-p", port, "-k", self.sockets, "-c", "listen_addresses="]
        options += ["-c", "shared_buffers=4MB", "-c", "max_wal_size=64MB", "-c", "logging_collector=on"]
        server = self.run_as_nobody("postgres", *options)

        def is_ready():
            assert server.poll() is None, server.stdout.read()
            return self.run_as_nobody("pg_isready", "-p", port).wait() == 0

        wait_for("PostgreSQL", is_ready)

    def number(self, port, query):
        return int(self.postgres("psql", "-XAt", "-p", port, "-c", query))

    def test_a_clone_of_a_running_database_recovers(self):
        daemon = self.daemon(size="2G")
        self.scratch.chmod(0o755)
        self.sockets, live = (self.scratch / "sockets", self.mount(daemon, "default") / "database")
        for directory in [self.sockets, live]:
            directory.mkdir(0o700)
            os.chown(directory, NOBODY, NOBODY)
        self.postgres("initdb", "-D", live, "-U", "test", "--data-checksums")
        self.start(live, 1)
        self.postgres("pgbench", "-p", 1, "-i", "-s", 2, "-q")
        load = self.run_as_nobody("pgbench", "-p", 1, "-n", "-c", 4, "-T", 3600)
        transactions, committed = "select count(*) from pgbench_history", []
        for number in range(3):
            time.sleep(5)
            committed.append(self.number(1, transactions))
            daemon.plexus("snapshot", "create", "default", f"s{number}")
        self.assertIsNone(load.poll())
        load.terminate()
        self.assertTrue(0 < committed[0] < committed[2], committed)

        for number, at_least in enumerate(committed):
            daemon.plexus("filesystem", "clone", f"default@s{number}", f"clone{number}")
            daemon.plexus("snapshot", "delete", "default", f"s{number}")
            copy, port = self.mount(daemon, f"clone{number}") / "database", 2 + number
            # It names the server that runs on the origin.
            (copy / "postmaster.pid").unlink()
            self.start(copy, port)
            self.assertIn("automatic recovery in progress", "".join(it.read_text() for it in (copy / "log").iterdir()))
            self.assertGreaterEqual(self.number(port, transactions), at_least)
            sums = "select (select sum(abalance) from pgbench_accounts) - (select sum(delta) from pgbench_history)"
            self.assertEqual(self.number(port, sums), 0)
            self.postgres("pgbench", "-p", port, "-n", "-t", 100)
            self.postgres("pg_amcheck", "-p", port, "--install-missing", "--heapallindexed", "--parent-check")
        daemon.plexus("fsck")
