"""Administration that changes no file. Each command must show in its listing, and leave the users' work alone."""

from typing import Any

import key_servers

from .. import judge
from ..step import Step, action
from ..verdict import check, require
from ..world import STORE

Fields = dict[str, Any]


def cycle(step: Step, listing: str, fields: Fields, *commands: tuple[str, Fields]) -> None:
    """The first command makes `listing` show these fields, and the last one ends that."""
    (create, arguments), *changes, (remove, removal) = commands
    require(step.command(create, step.shows(listing, fields), **arguments))
    for operation, arguments in changes:
        step.command(operation, **arguments)
    step.command(remove, step.lacks(listing, fields), **removal)


@action(None, weight=0.7)
def configure_alerts(step: Step) -> None:
    named, kind = {"name": step.name("sink")}, {"kind": "nearly_full"}
    cycle(
        step,
        "alert_sinks",
        named,
        ("alert_sink_set", {**named, "webhook": {"url": step.world.webhook}}),
        ("alert_sink_change", {**named, "min_severity": "critical"}),
        ("alert_sink_test", named),
        ("alert_sink_remove", named),
    )
    cycle(step, "alert_silences", kind, ("alert_silence", {**kind, "seconds": 600}), ("alert_unsilence", kind))
    thresholds = {it["name"]: it for it in step.site.insist("alert_thresholds")["thresholds"]}
    name = step.pick("threshold", thresholds)
    for value in [thresholds[name]["max"], thresholds[name]["default"]]:
        step.command(
            "alert_threshold_set",
            step.shows("alert_thresholds", {"name": name, "value": value}),
            name=name,
            value=value,
        )


@action(None, weight=0.7)
def configure_credentials(step: Step) -> None:
    named, store = {"name": step.name("item")}, step.world.store_options()
    cycle(step, "api_tokens", named, ("api_token_create", {**named, "role": "operator"}), ("api_token_revoke", named))
    role = {**named, "account": "main", "trusted_accounts": ["main"]}
    cycle(step, "s3_roles", named, ("s3_role_set", role), ("s3_role_revoke", named), ("s3_role_remove", named))
    cycle(
        step,
        "object_stores",
        named,
        ("object_store_add", {**named, **store, "prefix": "spare"}),
        ("object_store_remove", named),
    )
    step.command("object_store_set_credentials", name=STORE, access_key=store["access_key"], secret=store["secret"])
    rule, domain = {"principal": "ann@SOAK.TEST"}, {"nfs_domain": f"{named['name']}.test"}
    cycle(step, "kerberos", rule, ("kerberos_map", {**rule, "user": "ann"}), ("kerberos_unmap", rule))
    step.command("kerberos_set", step.shows("kerberos", domain), **domain)


@action(None, weight=0.3)
def upload_certificate(step: Step) -> None:
    directory, service = step.world.directory / step.name("certificate"), {"service": "s3"}
    directory.mkdir()
    key_servers.issue_certificates(directory)
    files = {"content": (directory / "server.pem").read_text(), "private_key": (directory / "server.key").read_text()}

    def is_uploaded() -> object:
        return step.site.find("settings", service).get("uploaded")

    step.command("certificate_set", is_uploaded, **service, **files)
    step.command("certificate_remove", lambda: not is_uploaded(), **service)


@action(None, weight=0.7)
def change_setting(step: Step) -> None:
    values = {
        "smb.directory_leases": ["true", "false"],
        "cluster.direct_io": ["true", "false"],
        "s3.timeout": ["60", "90"],
    }
    name = step.pick("setting", values)
    value = step.pick("value", values[name])
    step.command(
        "settings_change", lambda: value in str(step.site.find("settings", {"name": name})["value"]), set={name: value}
    )
    step.command("upgrade_finish")
    step.command("space_scan", path=step.volume.name)


@action(None, weight=0.5)
def close_client(step: Step) -> None:
    client = step.site.find("clients", {"protocol": "smb"})
    require(client)
    step.launch(may_fail=True)
    step.command("client_close", id=client["id"])


@action("audit", weight=0.6)
def audit(step: Step) -> None:
    audited = {"filesystem": step.volume.name}
    if step.site.find("audits", audited):
        step.command("audit_remove", step.lacks("audits", audited), **audited)
    elif step.command("audit_set", step.shows("audits", audited), **audited, webhook_url=step.world.webhook):
        step.acted()


@action("backup", weight=0.6)
def restore_settings(step: Step) -> None:
    """Undoes a mistake with a backup of the configuration."""
    step.launch()
    backup, share = step.site.insist("backup"), {"name": step.name("mistake")}
    step.site.insist("share_set", **share, filesystem=step.volume.name)
    require(step.command("restore", step.lacks("shares", share), body=backup))
    step.acted(step.site)


@action(None, weight=0.5)
def check_online(step: Step) -> None:
    step.launch()
    judge.check_fsck(step.site)


@action(None, weight=0.8)
def repair_online(step: Step) -> None:
    """Like `fsck --repair --yes`. No record is damaged, so the only possible step frees orphan chunks, and has id 0."""
    step.launch(requests=24)
    steps = step.site.insist("fsck_repair_plan")["steps"]
    if reply := step.command("fsck_repair", accepted=[it["id"] for it in steps]):
        steps += reply.value["steps"]
    check(not any(int(it["id"], 16) for it in steps), f"a repair of intact metadata has the steps {steps}")
    step.touched += step.world.volumes_at(step.site)
