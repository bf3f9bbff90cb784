"""What the soak test leaves out: documented limits, and operations of the API."""

# Each name switches off one trigger or check. Delete the name together with its limit.
SWITCHED_OFF = {
    "open-files-in-interrupted-restore": "after a restart during a forced restore, files that were open give errors",
}

# The operations that change something and are not drawn, by reason.
EXCUSED = {
    "it formats disks, or changes the network or the system image of an appliance": """
        setup disk_add disk_replace network_set network_confirm network_undo system_install system_restart system_rollback
    """,
    "it needs a domain controller or a KDC, which the soak test does not run": """
        directory_check_login directory_join directory_leave directory_policy_set directory_register directory_role_remove
        directory_role_set directory_rotate directory_test directory_trust_add directory_trust_remove kerberos_import
        kerberos_remove
    """,
    "it needs an OpenID Connect provider, which the soak test does not run": """
        oidc_login oidc_remove oidc_role_remove oidc_role_set oidc_set
    """,
    "a floating address needs a network for each node, and these nodes share loopback": "address_add address_remove",
    "it may lose any acknowledged change, so the model could not judge the result": """
        cluster_recover cluster_recovery_confirm
    """,
    "it concerns only the way into the console, and no file or client": """
        first_login session_totp_enable session_totp_disable settings_confirm settings_undo
    """,
    "it is a restart, which the faults draw with a known beginning and end": "settings_restart",
}


def is_on(name: str) -> bool:
    return name not in SWITCHED_OFF
