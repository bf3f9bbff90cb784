"""Makes system calls in a directory for test_matrix.py.

Arguments: the directory, the test's address and port, a name, and the number of the user and group to act as.

Each line from the test is a JSON array: a function of this module and its arguments. Each reply is a JSON array: the
name of the error or null, and the function's result.
"""

import errno
import fcntl
import json
import os
import socket
import sys
from pathlib import Path

FILES = {}


def write(name, text):
    Path(name).write_text(text)


def read(name):
    return Path(name).read_text()


def names(directory):
    return sorted(os.listdir(directory))


def stat(name):
    status = os.stat(name)
    return {"size": status.st_size, "mtime": int(status.st_mtime), "writable": bool(status.st_mode & 0o222)}


def set_time(name, seconds):
    os.utime(name, (seconds, seconds))


def set_xattr(name, key, value):
    os.setxattr(name, key, bytes.fromhex(value))


def get_xattr(name, key):
    return os.getxattr(name, key).hex()


def hold(name):
    FILES[name] = os.open(name, os.O_RDWR | os.O_CREAT, 0o666)


def append(name, text):
    """Writes byte by byte without a sync, so that a client that may buffer does."""
    for byte in text.encode():
        os.write(FILES[name], bytes([byte]))


def sync(name):
    os.fsync(FILES[name])


def lock(name, start):
    fcntl.lockf(FILES[name], fcntl.LOCK_EX | fcntl.LOCK_NB, 1, start)


def unlock(name, start):
    fcntl.lockf(FILES[name], fcntl.LOCK_UN, 1, start)


def release(name):
    """Reads the file from the server, and closes it."""
    os.fsync(FILES[name])
    os.posix_fadvise(FILES[name], 0, 0, os.POSIX_FADV_DONTNEED)
    data = os.pread(FILES[name], 999, 0)
    os.close(FILES.pop(name))
    return data.decode()


def main():
    directory, address, port, name, user = sys.argv[1:]
    os.chdir(directory)
    functions = {**globals(), "rename": os.rename, "remove": os.remove, "chmod": os.chmod, "mkdir": os.mkdir}
    with socket.create_connection((address, int(port))) as connection, connection.makefile("rw") as lines:
        os.setgroups([])
        os.setgid(int(user))
        os.setuid(int(user))
        print(name, file=lines, flush=True)
        for line in lines:
            function, *arguments = json.loads(line)
            try:
                reply = [None, functions[function](*arguments)]
            except OSError as error:
                reply = [errno.errorcode[error.errno], None]
            print(json.dumps(reply), file=lines, flush=True)


if __name__ == "__main__":
    main()
