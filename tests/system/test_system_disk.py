"""A single node whose data directory is lost starts again from its drives."""

import json
import shutil

from harness import TIMEOUT_SECONDS, Case, wait_for


def lose_system_disk(daemon):
    for path in daemon.data.iterdir():
        if not path.name.startswith("drive-"):
            shutil.rmtree(path) if path.is_dir() else path.unlink()


def stop(daemon):
    daemon.process.terminate()
    assert daemon.process.wait(TIMEOUT_SECONDS) == 0


class SystemDisk(Case):
    def refusal(self, daemon):
        message = daemon.refusal()
        self.assertFalse((daemon.data / "cluster").exists())
        return message

    def test_files_and_keys_return_from_a_majority_of_the_drives(self):
        daemon = self.daemon('drives = 3\nprotection = "2+1"', size="64M")
        key, content = daemon.s3_key(), bytes(range(256)) * 4096
        daemon.s3(key).create_bucket(Bucket="kept")
        daemon.s3(key).put_object(Bucket="kept", Key="file", Body=content)
        copies = [daemon.data / f"drive-{number}/state" for number in range(3)]
        secret = key["access_key"].encode()
        wait_for("the copies", lambda: all(copy.exists() and secret in copy.read_bytes() for copy in copies))
        daemon.kill()
        lose_system_disk(daemon)

        for number in [1, 2]:
            (daemon.data / f"drive-{number}").rename(self.scratch / f"away-{number}")
        self.assertIn("only 1 of its 3 drives", self.refusal(daemon))

        other = self.daemon("drives = 1", name="other", size="64M")
        stop(other)
        (other.data / "drive-0").rename(daemon.data / "drive-1")
        (self.scratch / "away-2").rename(daemon.data / "drive-2")
        self.assertIn("different nodes", self.refusal(daemon))
        shutil.rmtree(daemon.data / "drive-1")

        daemon.start()
        self.assertEqual(daemon.s3(key).get_object(Bucket="kept", Key="file")["Body"].read(), content)
        self.assertFalse((daemon.data / "drive-1").exists())
        daemon.s3(key).put_object(Bucket="kept", Key="later", Body=content)
        stop(daemon)

        # The returning drive has the older copy.
        lose_system_disk(daemon)
        (self.scratch / "away-1").rename(daemon.data / "drive-1")
        daemon.start()
        self.assertEqual(daemon.s3(key).get_object(Bucket="kept", Key="later")["Body"].read(), content)
        daemon.plexus("fsck")

    def test_damage_reaches_no_copy_and_newer_files_stay(self):
        daemon = self.daemon("drives = 1", size="64M")
        key, copy = daemon.s3_key(), daemon.data / "drive-0/state"
        wait_for("the copy", lambda: copy.exists() and key["access_key"].encode() in copy.read_bytes())
        identity = daemon.data / "cluster"
        damaged = identity.with_suffix(".damaged")
        damaged.write_text(identity.read_text().replace("starts = 1", "starts = 9"))
        damaged.rename(identity)
        wait_for("the warning", lambda: "keep their last copies" in (daemon.directory / "log").read_text())
        daemon.plexus("s3", "key", "delete", key["access_key"])
        stop(daemon)
        self.assertIn(b"starts = 1", copy.read_bytes())
        identity.unlink()
        daemon.start()
        self.assertNotIn(key["access_key"], daemon.plexus("s3", "key", "list"))

    def test_an_encrypted_node_needs_its_recovery_key(self):
        daemon = self.daemon("drives = 1", size="64M")
        key = daemon.s3_key()
        created = json.loads(daemon.plexus("--json", "filesystem", "create", "safe", "--encrypted"))
        stop(daemon)
        self.assertNotIn(key["access_key"].encode(), (daemon.data / "drive-0/state").read_bytes())
        lose_system_disk(daemon)
        self.assertIn("recovery key", self.refusal(daemon))
        (daemon.data / "encryption.key").write_text(created["recovery_key"]["secret"])
        daemon.start()
        self.assertIn("safe", daemon.plexus("filesystem", "list"))
        self.assertIn(key["access_key"], daemon.plexus("s3", "key", "list"))
