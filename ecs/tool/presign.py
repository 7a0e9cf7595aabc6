"""A URL by which somebody without credentials may write one object of S3: AWS' signature, version 4, in the query."""

import datetime
import hashlib
import hmac
import json
import os
import urllib.parse

from . import aws
from .aws import Lacking

# How long it holds, in seconds: an experiment and the start of its task.
VALID = 6 * 3600

# It ends with the credentials by which it is signed. The longest of our experiments takes less, in seconds.
NEEDED = 45 * 60


def quoted(text, safe=""):
    return urllib.parse.quote(text, safe=f"-._~{safe}")


def sign(method, url, credentials, region, at, valid=VALID):
    """The URL with a signature of `at`, after "Authenticating Requests: Using Query Parameters" of the S3 API reference."""
    parts = urllib.parse.urlsplit(url)
    day, moment = at.strftime("%Y%m%d"), at.strftime("%Y%m%dT%H%M%SZ")
    scope = f"{day}/{region}/s3/aws4_request"
    query = {
        "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
        "X-Amz-Credential": f"{credentials['AccessKeyId']}/{scope}",
        "X-Amz-Date": moment,
        "X-Amz-Expires": str(valid),
        "X-Amz-SignedHeaders": "host",
    }
    if token := credentials.get("SessionToken"):
        query["X-Amz-Security-Token"] = token
    words = "&".join(f"{quoted(name)}={quoted(value)}" for name, value in sorted(query.items()))
    request = "\n".join([method, quoted(parts.path, "/"), words, f"host:{parts.netloc}\n", "host", "UNSIGNED-PAYLOAD"])
    text = "\n".join(["AWS4-HMAC-SHA256", moment, scope, hashlib.sha256(request.encode()).hexdigest()])
    key = f"AWS4{credentials['SecretAccessKey']}".encode()
    for each in (day, region, "s3", "aws4_request", text):
        key = hmac.digest(key, each.encode(), "sha256")
    return f"{parts.scheme}://{parts.netloc}{quoted(parts.path, '/')}?{words}&X-Amz-Signature={key.hex()}"


def credentials_of_caller():
    """Those in the environment, or whatever the command line goes by: a profile, a role, single sign-on."""
    words = {"AccessKeyId": "AWS_ACCESS_KEY_ID", "SecretAccessKey": "AWS_SECRET_ACCESS_KEY", "SessionToken": "AWS_SESSION_TOKEN"}
    found = {word: os.environ[variable] for word, variable in words.items() if os.environ.get(variable)}
    if "SecretAccessKey" in found:
        return found
    if "aws-cli/1" in aws.run_quietly(["--version"]):
        raise Lacking("signing the report upload requires AWS CLI version 2, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
    return json.loads(aws.run_quietly(["configure", "export-credentials", "--format", "process"]))


def put(bucket, name, endpoint=None):
    """A URL that takes one object by PUT, signed with the caller's credentials."""
    credentials = credentials_of_caller()
    now = datetime.datetime.now(datetime.timezone.utc)
    if ends := credentials.get("Expiration"):
        left = (datetime.datetime.fromisoformat(ends) - now).total_seconds()
        if left < NEEDED:
            raise Lacking(f"AWS credentials expire in {left / 60:.0f} minutes, but must stay valid for {NEEDED // 60} to upload the report; log in again")
    region = aws.region()
    url = f"{endpoint}/{bucket}/{name}" if endpoint else f"https://{bucket}.s3.{region}.amazonaws.com/{name}"
    return sign("PUT", url, credentials, region, now)
