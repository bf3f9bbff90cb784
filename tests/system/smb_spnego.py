"""An SMB 2.1 client that only logs on and connects, with SPNEGO tokens that smbclient would not send."""

import hmac
import socket
import struct

KERBEROS, MICROSOFT = bytes.fromhex("2a864886f712010202"), bytes.fromhex("2a864882f712010202")
NEGOEX, NTLM = bytes.fromhex("2b06010401823702021e"), bytes.fromhex("2b06010401823702020a")
MORE_PROCESSING, LOGON_FAILURE, SESSION_DELETED, SESSION_EXPIRED = 0xC0000016, 0xC000006D, 0xC0000203, 0xC000035C


def der(tag, *parts):
    content = b"".join(parts)
    size = len(content)
    return bytes([tag]) + (bytes([size]) if size < 128 else b"\x82" + size.to_bytes(2, "big")) + content


def elements(data):
    """The content of each element, by its tag."""
    found = {}
    while data:
        start = 2 + (data[1] & 127 if data[1] > 127 else 0)
        end = start + (int.from_bytes(data[2:start], "big") if data[1] > 127 else data[1])
        found[data[0]], data = data[start:end], data[end:]
    return found


def mech_list(*oids):
    return der(0x30, *(der(6, oid) for oid in oids))


def token_and_mic(token, mic):
    return [der(tag, der(4, value)) for tag, value in [(0xA2, token), (0xA3, mic)] if value]


def init(mechanisms, token=None, mic=None):
    fields = der(0x30, der(0xA0, mechanisms), *token_and_mic(token, mic))
    return der(0x60, der(6, bytes.fromhex("2b0601050502")), der(0xA0, fields))


def response(token=None, mic=None):
    return der(0xA1, der(0x30, *token_and_mic(token, mic)))


class Client:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), 120)
        self.replies = self.socket.makefile("rb")
        self.message_id, self.session, self.key = 0, 0, None
        status, self.offer = self.request(0, struct.pack("<HHHHI16sQH", 36, 1, 1, 0, 0, b"client", 0, 0x210))
        assert status == 0

    def close(self):
        self.replies.close()
        self.socket.close()

    def signature(self, message):
        return hmac.digest(self.key, message[:48] + bytes(16) + message[64:], "sha256")[:16]

    def request(self, command, body):
        fields = [b"\xfeSMB", 64, 1, 0, command, 8, 8 if self.key else 0, 0, self.message_id, 0, 0, self.session, b""]
        message = struct.pack("<4sHHIHHIIQIIQ16s", *fields) + body
        if self.key:
            message = message[:48] + self.signature(message) + message[64:]
        self.message_id += 1
        self.socket.sendall(len(message).to_bytes(4, "big") + message)
        status = pending = 0x103
        while status == pending:
            reply = self.replies.read(int.from_bytes(self.replies.read(4), "big"))
            status, self.session = struct.unpack_from("<8xI28xQ", reply)
        return status, reply

    def setup(self, token):
        """Returns the status, and the state, mechanism, token and MIC of the server's NegTokenResp."""
        status, self.last = self.request(1, struct.pack("<HBBIIHHQ", 25, 0, 2, 0, 0, 88, len(token), 0) + token)
        if status not in (0, MORE_PROCESSING):
            return status, None, None, None, None
        fields = elements(elements(elements(self.last[72:])[0xA1])[0x30])
        return status, *(elements(fields[tag]).popitem()[1] if tag in fields else None for tag in range(0xA0, 0xA4))

    def sign_with(self, initiator):
        self.key = initiator.session_key()[:16]
        assert self.last[48:64] == self.signature(self.last)

    def log_on(self, initiator):
        """Also authenticates an existing session again, which keeps its key."""
        status, _, _, token, _ = self.setup(init(mech_list(KERBEROS), initiator.token))
        if status == 0 and not self.key:
            initiator.finish(token)
            self.sign_with(initiator)
        return status

    def connect(self, share="default"):
        path = f"\\\\server\\{share}".encode("utf-16-le")
        return self.request(3, struct.pack("<HHHH", 9, 0, 72, len(path)) + path)[0]
