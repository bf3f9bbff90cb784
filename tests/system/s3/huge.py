"""An object of many parts that share the bytes of another one. Each step is a run of its own, and says what it took."""

import json
import os
import sys
import time

import boto3
from botocore.config import Config
from botocore.exceptions import HTTPClientError
from urllib3.exceptions import ProtocolError

# Nothing but the address differs from what boto3 does by itself: one minute for an answer, four tries more.
s3 = boto3.client("s3", endpoint_url=os.environ["ENDPOINT"], config=Config(s3={"addressing_style": "path"}))
SOURCE, PART, PARTS = (int(os.environ[name]) for name in ("SOURCE", "PART", "PARTS"))
AT = {"Bucket": "bucket", "Key": "huge"}
BLOCK = 4096


def source(offset, length):
    """Bytes of the source: each block says which it is."""
    first, last = offset // BLOCK, (offset + length - 1) // BLOCK
    blocks = b"".join((b"%015x\n" % block) * (BLOCK // 16) for block in range(first, last + 1))
    return blocks[offset - first * BLOCK :][:length]


def begin(part):
    """Where in the source a part, from 0 on, begins."""
    return part * 1009 % (SOURCE - PART + 1)


def huge(offset, length):
    """Bytes of the object."""
    part, within = divmod(offset, PART)
    here = min(length, PART - within)
    data = source(begin(part) + within, here)
    return data + huge(offset + here, length - here) if length > here else data


def copy_parts(upload, parts):
    """Copies parts; the list that completes the upload, and the slowest."""
    done, slowest = [], 0
    for part in range(parts):
        first, began = begin(part), time.monotonic()
        copied = s3.upload_part_copy(
            **AT, UploadId=upload, PartNumber=part + 1, CopySource={"Bucket": "bucket", "Key": "source"},
            CopySourceRange=f"bytes={first}-{first + PART - 1}",
        )
        slowest = max(slowest, time.monotonic() - began)
        done.append({"PartNumber": part + 1, "ETag": copied["CopyPartResult"]["ETag"]})
    return done, slowest


def make_source():
    upload = s3.create_multipart_upload(Bucket="bucket", Key="source")["UploadId"]
    step, parts = 64 << 20, []
    for number, offset in enumerate(range(0, SOURCE, step), 1):
        body = source(offset, min(step, SOURCE - offset))
        where = {"Bucket": "bucket", "Key": "source", "UploadId": upload}
        parts.append({"PartNumber": number, "ETag": s3.upload_part(**where, PartNumber=number, Body=body)["ETag"]})
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})


def abandon():
    upload = s3.create_multipart_upload(**AT)["UploadId"]
    copy_parts(upload, 3)
    s3.upload_part(**AT, UploadId=upload, PartNumber=4, Body=os.urandom(8 << 20))
    return upload


def copy():
    upload = s3.create_multipart_upload(**AT)["UploadId"]
    parts, slowest = copy_parts(upload, PARTS)
    with open("upload.json", "w") as file:
        json.dump({"UploadId": upload, "MultipartUpload": {"Parts": parts}}, file)
    print(f"the slowest part took {slowest:.2f} s")


def complete():
    with open("upload.json") as file:
        upload = json.load(file)
    open("completing", "w").close()
    for _ in range(20):
        try:
            done = s3.complete_multipart_upload(**AT, **upload)
            break
        except (HTTPClientError, ProtocolError):
            # The daemon was killed, for longer than boto3 tries by itself.
            time.sleep(1)
    assert done["ETag"].endswith(f'-{PARTS}"'), done


def check():
    size = PART * PARTS
    assert s3.head_object(**AT)["ContentLength"] == size
    last = s3.head_object(**AT, PartNumber=PARTS)
    assert (last["PartsCount"], last["ContentLength"]) == (PARTS, PART)
    file = os.open(os.path.join(os.environ["MOUNT"], "huge"), os.O_RDONLY)
    assert os.fstat(file).st_size == size
    # Across borders of parts, within parts, and the last byte.
    places = [border * PART - 50 for border in range(1, PARTS, max(1, PARTS // 64))]
    places += [n * size // 61 for n in range(61)] + [size - 100_000, size - 1]
    for place in places:
        length = min(100_000, size - place)
        got = s3.get_object(**AT, Range=f"bytes={place}-{place + length - 1}")["Body"].read()
        assert got == huge(place, length), f"S3 at {place}"
        assert os.pread(file, length, place) == got, f"FUSE at {place}"
    os.close(file)


steps = {
    "source": make_source,
    "abandon": abandon,
    "abort": lambda: s3.abort_multipart_upload(**AT, UploadId=sys.argv[2]),
    "copy": copy,
    "complete": complete,
    "check": check,
    "remove": lambda: s3.delete_object(**AT),
}
began = time.monotonic()
said = steps[sys.argv[1]]()
print(f"{sys.argv[1]} took {time.monotonic() - began:.2f} s", file=sys.stderr)
if isinstance(said, str):
    print(said, end="")
