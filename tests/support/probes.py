"""Queries the health endpoints of a node."""

from contextlib import closing
from http.client import HTTPConnection, HTTPException


def probe(host: str, port: int, path: str, timeout: float = 30) -> tuple[int, str]:
    """Send a GET request, and return the status and body, or 0 and the error message if the request fails."""
    with closing(HTTPConnection(host, port, timeout=timeout)) as connection:
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, HTTPException) as error:
            return 0, str(error)
