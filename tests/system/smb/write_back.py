"""Usage: write_back.py PORT USER PASSWORD file|dir PATH

Reads a file's security descriptor and sets it again, as Office does. smbcacls would sort the entries.
"""

import sys

import smbclient
from smbprotocol.open import (
    SMB2QueryInfoRequest,
    SMB2QueryInfoResponse,
    SMB2SetInfoRequest,
)

SECURITY = 3
OWNER_GROUP_DACL = 7
READ_CONTROL_WRITE_DAC_WRITE_OWNER = 0xE0000

port, user, password, kind, path = sys.argv[1:]
with smbclient.open_file(
    rf"\\127.0.0.1\default\{path}",
    mode="rb",
    buffering=0,
    file_type=kind,
    desired_access=READ_CONTROL_WRITE_DAC_WRITE_OWNER,
    port=int(port),
    username=user,
    password=password,
    auth_protocol="ntlm",
) as file:
    handle, tree = file.fd, file.fd.tree_connect
    query, change, answer = SMB2QueryInfoRequest(), SMB2SetInfoRequest(), SMB2QueryInfoResponse()
    for request in (query, change):
        request["info_type"] = SECURITY
        request["additional_information"] = OWNER_GROUP_DACL
        request["file_id"] = handle.file_id
    query["output_buffer_length"] = 65535
    sent = handle.connection.send(query, tree.session.session_id, tree.tree_connect_id)
    answer.unpack(handle.connection.receive(sent)["data"].get_value())
    change["buffer"] = answer["buffer"].get_value()
    handle.connection.receive(handle.connection.send(change, tree.session.session_id, tree.tree_connect_id))
