"""The storage options for `deltalake`, which gets its credentials from the same sources as a broker."""

from __future__ import annotations

import os
from urllib.parse import urlsplit

from strandline._strandline import NativeObjects

_TRUE = ("1", "true", "on", "yes", "y")
#: The environment variables that enable deltalake features that require its AWS SDK.
_SDK_VARIABLES = ("AWS_IAM_ROLE_ARN", "AWS_S3_ASSUME_ROLE_ARN", "AWS_FORCE_CREDENTIAL_LOAD", "AWS_S3_LOCKING_PROVIDER")
_ACCESS_KEY = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")
#: The options of each credential source that deltalake refreshes during a commit, in order of precedence.
_REFRESHED_SOURCES = (
    ("aws_web_identity_token_file", "aws_role_arn"),
    ("aws_container_credentials_relative_uri",),
    ("aws_container_credentials_full_uri", "aws_container_authorization_token_file"),
)
#: How long to retry a request. An attempt can take 30 s, so an unresponsive store is reported within a minute.
_RETRY_TIMEOUT = "25s"


class DeltaOptions:
    """The storage options for one Delta target. The URL is `None` for a local table."""

    def __init__(self, url: str | None, storage_options: dict[str, str]) -> None:
        """Choose the credential source. Raises `ValueError` if there is none, before deltalake can search for one."""
        self._target_url = urlsplit(url) if url else None
        self._object_store = NativeObjects(url, storage_options) if url else None
        self._allows_machine_identity = storage_options.get("machine_identity") == "true"
        self._has_access_key = any(name.lower().endswith("access_key_id") for name in storage_options)

    def current(self) -> dict[str, str] | None:
        """Return the options with credentials that are valid now, or `None` for a local table."""
        if self._target_url is None or self._object_store is None:
            return None

        options = self._object_store.resolved_options()
        if options.keys().isdisjoint(("timeout", "azure_timeout", "google_timeout")):
            options["retry_timeout"] = _RETRY_TIMEOUT
        if self._allows_machine_identity or not self._target_url.scheme.startswith("s3"):
            return options

        # The machine's identity is not allowed here, so keep deltalake from querying the instance metadata service.
        sdk_features = [name for name in _SDK_VARIABLES if name in os.environ]
        if _is_true(options, "aws_s3_express") and "aws_endpoint" not in options:
            sdk_features.append("aws_s3_express")
        if sdk_features:
            _check_sdk_avoids_metadata(sdk_features[0])
        else:
            # Without an endpoint, deltalake starts the AWS SDK, which queries instance metadata for the region.
            host = f"s3.{options['aws_region']}.amazonaws.com"
            if _is_true(options, "aws_virtual_hosted_style_request"):
                host = f"{self._target_url.netloc}.{host}"
            options.setdefault("aws_endpoint", f"https://{host}")
            if not self._has_access_key and _is_refreshed_by_deltalake(options):
                # Static credentials could expire during a long commit.
                for name in _ACCESS_KEY:
                    options.pop(name, None)

        return options


def _is_refreshed_by_deltalake(options: dict[str, str]) -> bool:
    """Return whether deltalake, which also reads the environment, would choose the same source and refresh it."""
    if any(name.upper() in os.environ for name in _ACCESS_KEY):
        return False
    for names in _REFRESHED_SOURCES:
        if all(name in options for name in names):
            return True
        if names[0].upper() in os.environ:
            return False
    return False


def _check_sdk_avoids_metadata(feature: str) -> None:
    """Raise `ValueError` unless the environment keeps deltalake's AWS SDK from querying instance metadata."""
    is_disabled = os.environ.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true"
    has_region = os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION")
    has_key = os.environ.get("AWS_ACCESS_KEY_ID") and os.environ.get("AWS_SECRET_ACCESS_KEY")
    if not is_disabled and not (has_region and has_key):
        raise ValueError(
            f"with {feature}, deltalake may query instance metadata: set AWS_EC2_METADATA_DISABLED=true in the "
            "environment to prevent that, or add machine_identity=true to storage_options to allow it"
        )


def _is_true(options: dict[str, str], name: str) -> bool:
    """Return whether deltalake, which also reads the environment, treats an option as enabled."""
    return options.get(name, os.environ.get(name.upper(), "")).lower() in _TRUE
