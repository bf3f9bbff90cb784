"""Imports from the object store, into targets that can lie inside each other."""

import seaweed

from ..model import Doubt, File
from ..step import Step, action
from ..verdict import TIMEOUT_SECONDS, require, until
from ..world import STORE


def change_source(step: Step, prefix: str) -> dict[str, bytes]:
    files, s3 = step.world.sources.setdefault(prefix, {}), step.world.store.s3
    for draw in step.parts("source", 2, 4):
        name = f"i{draw.number('name', 0, 4)}"
        if draw.flag("deletes") and name in files and len(files) > 1:
            s3.delete_object(Bucket=STORE, Key=f"{prefix}/{name}")
            del files[name]
        else:
            files[name] = draw.content()
            s3.put_object(Bucket=STORE, Key=f"{prefix}/{name}", Body=files[name])
    return files


@action("import", weight=3, faults=0.1)
def run_import(step: Step) -> None:
    site, volume = step.site, step.volume
    target, deletes = step.pick("target", ["imported", "imported/inner"]), not step.flag("keeps", 3)
    prefix = f"sources/{volume.name}-{target.replace('/', '-')}"
    wanted = {f"{target}/{name}": data for name, data in change_source(step, prefix).items()}
    extra = [it for it in volume.tree.files if deletes and it.rpartition("/")[0] == target and it not in wanted]
    # A file that a pass has deleted belongs to the user who restores it from the recycle bin.
    own = [it for it in extra if it in volume.imported]
    volume.imported -= set(own)
    options, ending = (
        {"delete": deletes, "verify": step.flag("verify", 4)},
        step.pick("ending", ["stop", "remove"] + [""] * 6),
    )
    for path in [*wanted, *extra]:
        volume.begin(path, Doubt(File(wanted[path]) if path in wanted else None))
    listed = step.shows("imports", {"url": (url := f"s3://{STORE}/{prefix}")})
    if known := listed():
        reply = step.command("import_repeat", id=known["id"], **options)
    else:
        login = {"endpoint": step.world.store.endpoint, "user": seaweed.ACCESS_KEY, "password": seaweed.SECRET}
        reply = step.command("import_start", url=url, target=f"{volume.name}/{target}", **login, **{"pass": options})
    if reply.done is False:
        volume.decide([*wanted, *extra], False)
    if reply and ending == "stop":
        step.command("import_stop", id=reply.value["id"])
    step.join()
    report = until("an import ends", listed, lambda it: not it or it["state"] != "running", 2 * TIMEOUT_SECONDS)
    require(reply and report["state"] == "complete")
    # A file that has come back with a snapshot may or may not count as the import's own.
    volume.decide([*wanted, *own], True)
    volume.imported |= {path for path, data in wanted.items() if volume.tree.files.get(path, File(b"")).data != data}
    step.acted()
    if ending == "remove":
        site.remove("import_remove", id=report["id"])
        volume.imported.clear()
