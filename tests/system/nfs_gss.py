"""An NFS client that sends single calls with RPCSEC_GSS or AUTH_SYS. MIT's library signs and encrypts."""

import socket
import struct

from realm import Initiator

NFS, MOUNT, NLM = 100003, 100005, 100021
SERVICES = {"krb5": 1, "krb5i": 2, "krb5p": 3}
TOO_WEAK, CREDENTIAL_PROBLEM, CONTEXT_PROBLEM = 5, 13, 14
ACCESS, BAD_OWNER, WRONG_SEC = 13, 10039, 10016
OWNERS = (2, 0, 1 << 4 | 1 << 5)


def xdr(*values):
    """Integers are words, texts and bytes have a length, and a bytearray is taken as it is."""

    def one(value):
        if isinstance(value, int):
            return struct.pack(">I", value)
        if isinstance(value, bytearray):
            return value
        value = value.encode() if isinstance(value, str) else value
        return struct.pack(">I", len(value)) + value + bytes(-len(value) % 4)

    return bytearray(b"".join(map(one, values)))


class Reader:
    def __init__(self, data):
        self.data = bytes(data)

    def take(self, count):
        assert count <= len(self.data)
        taken, self.data = self.data[:count], self.data[count + -count % 4 :]
        return bytearray(taken)

    def word(self):
        return int.from_bytes(self.take(4), "big")

    def opaque(self):
        return bytes(self.take(self.word()))


class Failed(Exception):
    """The arguments are the layer (auth, rpc, gss or nfs) and its status."""


def check(layer, status):
    if status:
        raise Failed(layer, status)


class Client:
    """With AUTH_SYS as root, until log_on."""

    def __init__(self, port, address="127.0.0.1"):
        self.port, self.xid, self.sequence, self.context, self.service = port, 0, 0, None, 1
        self.socket = socket.create_connection((address, port), 120)
        self.sys = xdr(0, "test", 0, 0, 0)

    def close(self):
        self.socket.close()

    def receive(self, count):
        data = b""
        while len(data) < count:
            data += (more := self.socket.recv(count - len(data)))
            if not more:
                raise ConnectionResetError
        return data

    def exchange(self, message):
        """Returns the verifier and the results."""
        self.socket.sendall(xdr(1 << 31 | len(message)) + message)
        reply = Reader(self.receive(int.from_bytes(self.receive(4), "big") & ~(1 << 31)))
        assert (reply.take(4), reply.word()) == (message[:4], 1)
        if reply.word():
            assert reply.word() == 1
            raise Failed("auth", reply.word())
        _, verifier = reply.word(), reply.opaque()
        check("rpc", reply.word())
        return verifier, reply

    def header(self, program, version, procedure, flavor, credential):
        self.xid += 1
        return xdr(self.xid, 0, 2, program, version, procedure, flavor, bytes(credential))

    def send_ticket(self, token):
        verifier, reply = self.exchange(self.header(NFS, 4, 0, 6, xdr(1, 1, 0, 1, "")) + xdr(0, "", token))
        self.handle = reply.opaque()
        check("gss", reply.word())
        return verifier, reply.word(), reply.word(), reply.opaque()

    def log_on(self, env, host, security="krb5p"):
        self.initiator, self.service = Initiator(env, f"nfs@{host}"), SERVICES[security]
        verifier, _, window, token = self.send_ticket(self.initiator.token)
        self.initiator.finish(token)
        self.context = self.initiator.context
        self.context.verify_signature(bytes(xdr(window)), verifier)
        return self

    def message(self, program, version, procedure, arguments, control=0):
        if not self.context:
            return self.header(program, version, procedure, 1, self.sys) + xdr(0, "") + arguments
        self.sequence += 1
        header = self.header(program, version, procedure, 6, xdr(1, control, self.sequence, self.service, self.handle))
        data = bytes(xdr(self.sequence) + arguments)
        if self.service == 2:
            arguments = xdr(data, self.context.get_signature(data))
        elif self.service == 3:
            arguments = xdr(self.context.encrypt(data))
        return header + xdr(6, self.context.get_signature(bytes(header))) + arguments

    def call(self, *call, **options):
        verifier, reply = self.exchange(self.message(*call, **options))
        if self.context:
            self.context.verify_signature(bytes(xdr(self.sequence)), verifier)
        if self.context and self.service > 1:
            data = reply.opaque()
            if self.service == 2:
                self.context.verify_signature(data, reply.opaque())
            reply = Reader(data if self.service == 2 else self.context.decrypt(data))
            assert reply.word() == self.sequence
        return reply

    def compound(self, *operations, minor=0):
        """Returns the results of the last operation. The earlier ones must have none, except SEQUENCE."""
        reply = self.call(NFS, 4, 1, xdr("", minor, len(operations), *operations))
        check("nfs", reply.word())
        reply.opaque()
        for _ in range(reply.word()):
            if reply.take(8)[3] == 53:
                reply.take(36)
        return reply

    def at(self, path, *operations):
        return self.compound(xdr(24), *(xdr(15, name) for name in path.split("/") if name), *operations)

    def open_session(self, name):
        reply = self.compound(xdr(42, 0, 0, name, 0, 0, 0), minor=1)
        channel = xdr(0, 1 << 20, 1 << 20, 4096, 16, 1, 0)
        self.session = self.compound(xdr(43, reply.take(12), 0, channel, channel, 0, 0), minor=1).take(16)
        self.slot_sequence = 0
        self.in_session(xdr(58, 0))

    def in_session(self, *operations):
        self.slot_sequence += 1
        return self.compound(xdr(53, self.session, self.slot_sequence, 0, 0, 0), *operations, minor=1)

    def owners(self, path):
        reply = self.at(path, xdr(9, *OWNERS))
        reply.take(16)
        return reply.opaque().decode(), reply.opaque().decode()

    def set_owners(self, path, owner, group):
        self.at(path, xdr(34, bytearray(16), *OWNERS, bytes(xdr(owner, group))))

    def handle_of(self, path):
        return self.at(path, xdr(10)).opaque()

    def version_3(self, procedure, *arguments):
        reply = self.call(NFS, 3, procedure, xdr(*arguments))
        check("nfs", reply.word())
        return reply

    def create(self, directory, name, data=b"", mode=0o644):
        self.version_3(8, self.handle_of(directory), name, 0, 1, mode, 0, 0, 0, 0, 0)
        self.at(f"{directory}/{name}", xdr(38, bytearray(16), 0, 0, 2, data))

    def read(self, path):
        reply = self.at(path, xdr(25, bytearray(16), 0, 0, 1 << 20))
        reply.word()
        return reply.opaque()


def flavors(reply):
    """The names in the result of SECINFO."""

    def one():
        if reply.word() == 1:
            return "sys"
        assert (reply.opaque().hex(), reply.word()) == ("2a864886f712010202", 0)
        return list(SERVICES)[reply.word() - 1]

    return [one() for _ in range(reply.word())]
