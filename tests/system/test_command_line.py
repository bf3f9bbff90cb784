"""Synonyms of verbs, defaults, and the plain names of JSON fields."""

import json
from concurrent.futures import ThreadPoolExecutor

from harness import Case


class CommandLine(Case):
    def setUp(self):
        super().setUp()
        self.node = self.daemon()

    def plexus(self, line):
        return json.loads(self.node.plexus("--json", *line.split()))

    def test_create_never_overwrites_and_edit_never_creates(self):
        self.plexus("filesystem add home")
        self.node.s3_key()
        for noun, name, options, listing in [
            ("share", "docs", "--filesystem home", "share ls"),
            ("export", "/docs", "--filesystem home", "export show"),
            ("bucket", "docs", "--filesystem home --owner main", "bucket ls"),
            ("snapshot schedule", "home docs", "--every 36500d --keep 3", "snapshot ls"),
        ]:
            self.plexus(f"{noun} create {name} {options}")
            self.assertIn('docs"', json.dumps(self.plexus(listing)))
            self.assertIn("already exists", self.node.plexus(*f"{noun} add {name} {options}".split(), status=1))
            self.plexus(f"{noun} update {name} {options}")
            self.plexus(f"{noun} delete {name}")
            self.assertIn("does not exist", self.node.plexus(*f"{noun} edit {name} {options}".split(), status=1))
            self.plexus(f"{noun} new {name} {options}")
        self.assertIn("replaced whole", self.node.plexus("s3", "role", "edit", "r", "--account", "a", status=1))
        self.assertIn("left as it is", self.node.plexus("filesystem", "rm", "home", "--force", status=1))
        self.node.plexus("archive", "rm", "home", status=2)

    def test_a_new_time_keeps_the_weekdays_of_a_schedule(self):
        def days(options):
            line = f"snapshot schedule set default office --every 2h --keep 4 --time-zone UTC {options}"
            return self.plexus(line)["calendar"]["weekdays"]

        self.assertEqual(len(days("--at 08:00")), 7)
        self.assertEqual(days("--at 08:00 --weekdays mon,fri"), ["mon", "fri"])
        self.assertEqual(days("--at 09:00"), ["mon", "fri"])

    def test_defaults_and_plain_names(self):
        def user(options):
            made = self.plexus(f"user add --password-stdin {options}")
            return made["uid"], made["gid"]

        self.assertEqual(user("ann"), (1000, 1000))
        self.assertEqual(self.plexus("group add staff")["gid"], 1001)
        self.assertEqual(user("bob --uid 1001"), (1001, 1002), "bob must not become a member of staff")
        self.assertEqual(user("cy --gid 65534"), (1003, 65534))
        with ThreadPoolExecutor(4) as pool:
            self.assertEqual(sorted(pool.map(user, "defg")), [(it, it) for it in range(1004, 1008)])

        self.plexus("filesystem create home")
        names = [self.plexus("snapshot create home")["name"] for _ in range(3)]
        listed = {it["name"]: [one["name"] for one in it["snapshots"]] for it in self.plexus("snapshot list")["filesystems"]}
        self.assertEqual(listed, {"default": [], "home": names})
        self.assertRegex(self.node.plexus("snapshot", "list"), f"filesystem home\nNAME.*\n{names[0]}")

        status = self.plexus("status")
        fields = status["background"] | status["data_cache"]
        plain = [fields[it] for it in ["destaged", "compacted", "usage_audit", "hit_bytes", "miss_bytes"]]
        self.assertEqual(plain, [fields[it] for it in ["folded", "cleaned", "recounted", "found", "missed"]])
