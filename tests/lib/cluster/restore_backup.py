#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Restores a backup to an image file, without qbd. It follows docs/internals/backup-format.md, and
needs the programs zstd and openssl, and curl for S3.

    restore_backup.py TARGET VOLUME@NAME IMAGE [KEY_FILE]

It passes keys to these programs as arguments, which other users of the host can see."""
import hashlib
import hmac
import json
import os
import struct
import subprocess
import sys
from urllib.parse import quote
from xml.etree import ElementTree

BLOCK, REGION = 4096, 256 << 20


def pipe(argv, data=b""):
    return subprocess.run(argv, input=data, stdout=subprocess.PIPE, check=True).stdout


class Directory:
    def __init__(self, path):
        self.path = path

    def get(self, key):
        with open(f"{self.path}/{key}", "rb") as f:
            return f.read()

    def names(self, folder):
        return os.listdir(f"{self.path}/{folder}")


class Bucket:
    def __init__(self, url):
        self.bucket, _, prefix = url.removeprefix("s3://").partition("/")
        self.prefix = prefix.rstrip("/") + "/" if prefix else ""

    def request(self, path):
        e = os.environ
        return pipe(
            [
                "curl",
                "-fsS",
                "--aws-sigv4",
                f"aws:amz:{e.get('AWS_REGION', 'us-east-1')}:s3",
            ]
            + ["--user", f"{e['AWS_ACCESS_KEY_ID']}:{e['AWS_SECRET_ACCESS_KEY']}"]
            + ["--header", f"x-amz-content-sha256: {hashlib.sha256().hexdigest()}"]
            + [f"{e['AWS_ENDPOINT_URL']}/{self.bucket}/{path}"]
        )

    def get(self, key):
        return self.request(self.prefix + key)

    def names(self, folder):
        more, prefix = "", quote(f"{self.prefix}{folder}/", safe="")
        while True:
            page = ElementTree.fromstring(self.request(f"?{more}list-type=2&prefix={prefix}"))
            yield from (key.text.rsplit("/", 1)[1] for key in page.findall("{*}Contents/{*}Key"))
            if page.findtext("{*}IsTruncated") != "true":
                return
            token = quote(page.findtext("{*}NextContinuationToken"), safe="")
            more = f"continuation-token={token}&"


def derive(secret, purpose):
    """HKDF-SHA256 without a salt, for 32 bytes."""
    options = ["digest:SHA256", f"hexkey:{secret.hex()}", f"info:qbd backup {purpose}"]
    argv = [word for option in options for word in ("-kdfopt", option)]
    return pipe(["openssl", "kdf", "-binary", "-keylen", "32", *argv, "HKDF"])


def read(target, keys, key):
    data, name = target.get(key), key[-64:]
    if keys:
        argv = ["openssl", "cms", "-decrypt", "-binary", "-inform", "DER"]
        argv += ["-secretkey", keys["wrapping"].hex(), "-secretkeyid", b"qbd".hex()]
        if hmac.digest(keys["authentication"], data[:-32], "sha256") != data[-32:]:
            sys.exit(f"{key} is damaged")
        data = pipe(argv, data[:-32])
    data = pipe(["zstd", "-dc"], data)
    naming = keys.get("object names" if key.startswith("objects/") else "manifest names")
    actual = hmac.new(naming, data, "sha256") if keys else hashlib.sha256(data)
    n_digits = 56 if key.startswith("objects/") else 64
    if actual.hexdigest()[:n_digits] != name[:n_digits]:
        sys.exit(f"{key} is damaged")
    return data


def restore(target, keys, lineage, manifest, image):
    image.truncate(manifest["size_bytes"])
    for index, name in manifest["regions"]:
        region, at = read(target, keys, f"objects/{lineage}.{name}"), 0
        while at < len(region):
            pack, _, _, n_runs = struct.unpack_from("<32sIHH", region, at)
            data = read(target, keys, f"objects/{lineage}.{pack.hex()}")
            runs = region[at + 40 : at + 40 + 6 * n_runs]
            for first, n, place in struct.iter_unpack("<HHH", runs):
                image.seek(index * REGION + place * BLOCK)
                image.write(data[first * BLOCK : (first + n) * BLOCK])
            at += 40 + len(runs)
    if manifest["lost"]:
        sys.exit(f"the backup lacks these ranges: {manifest['lost']}")


def main(where, wanted, path, key_file=None):
    target, keys = (Bucket if where.startswith("s3://") else Directory)(where), {}
    if key_file:
        with open(key_file, "rb") as f:
            secret = f.read().rstrip(b"\r\n")
        keys = {
            p: derive(secret, p)
            for p in (
                "wrapping",
                "authentication",
                "object names",
                "manifest names",
                "check",
            )
        }
    config = json.loads(target.get("qbd-backup.json"))
    if config["format"] != 3 or config["key_check"] != keys.get("check", b"").hex():
        sys.exit("the format is unknown, or the key is wrong")
    for name in target.names("backups"):
        manifest = json.loads(read(target, keys, f"backups/{name}"))
        if wanted == f"{manifest['volume']}@{manifest['snapshot']}":
            with open(path, "wb") as image:
                return restore(target, keys, name[:16], manifest, image)
    sys.exit(f"there is no backup {wanted}")


main(*sys.argv[1:])
