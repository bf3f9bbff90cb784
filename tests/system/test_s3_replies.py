"""The region of a bucket, and ranges of an empty object."""

from botocore.exceptions import ClientError
from harness import Case


class Replies(Case):
    def test_a_bucket_without_a_constraint_is_in_the_region_of_the_server(self):
        for region, constraint in [("eu-central-1", "eu-central-1"), ("us-east-1", None)]:
            daemon = self.daemon(f's3.region = "{region}"', name=region)
            s3 = daemon.s3(daemon.s3_key())
            s3.create_bucket(Bucket="bucket")
            self.assertEqual(s3.get_bucket_location(Bucket="bucket")["LocationConstraint"], constraint)

    def test_the_tail_of_an_empty_object_is_empty(self):
        daemon = self.daemon()
        s3, at = daemon.s3(daemon.s3_key()), {"Bucket": "bucket", "Key": "empty"}
        s3.create_bucket(Bucket="bucket")
        s3.put_object(**at, Body=b"")
        for call in [s3.get_object, s3.head_object]:
            reply = call(**at, Range="bytes=-8")
            self.assertEqual((reply["ResponseMetadata"]["HTTPStatusCode"], reply["ContentLength"]), (200, 0))
        for wanted in ["bytes=-0", "bytes=0-", "bytes=0-5"]:
            with self.assertRaisesRegex(ClientError, "InvalidRange"):
                s3.get_object(**at, Range=wanted)
