"""The storage options for `deltalake`, which gets its credentials from the same sources as a broker."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from strandline._strandline import NativeObjects

if TYPE_CHECKING:
    from strandline.export._specs import ExportSpec

_TRUE = ("1", "true", "on", "yes", "y")
#: With these variables deltalake assumes a role, which requires its AWS SDK.
_ROLE_VARIABLES = ("AWS_IAM_ROLE_ARN", "AWS_S3_ASSUME_ROLE_ARN")


class DeltaOptions:
    """The options of one Delta target."""

    def __init__(self, spec: ExportSpec) -> None:
        """Choose the source of credentials. Raises `ValueError` if there is none, before deltalake looks for any."""
        self._target = urlsplit(spec.target) if spec.is_in_cloud else None
        self._objects = NativeObjects(spec.target, spec.storage_options) if spec.is_in_cloud else None
        self._allows_metadata = spec.storage_options.get("machine_identity") == "true"

    def current(self) -> dict[str, str] | None:
        """Return the options with credentials that are valid now, or `None` for a local table."""
        if self._target is None or self._objects is None:
            return None
        options = self._objects.resolved_options()
        needs_sdk = any(name in os.environ for name in _ROLE_VARIABLES) or _is_true(options, "aws_s3_express")
        if self._target.scheme.startswith("s3") and not (self._allows_metadata or needs_sdk):
            # Without an endpoint, deltalake starts the AWS SDK, which asks instance metadata for a region.
            host = f"s3.{options['aws_region']}.amazonaws.com"
            if _is_true(options, "aws_virtual_hosted_style_request"):
                host = f"{self._target.netloc}.{host}"
            options.setdefault("aws_endpoint", f"https://{host}")
        return options


def _is_true(options: dict[str, str], name: str) -> bool:
    """Return whether deltalake, which also reads the environment, treats an option as enabled."""
    return options.get(name, os.environ.get(name.upper(), "")).lower() in _TRUE
