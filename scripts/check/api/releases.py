"""The releases that the API checks compare with, and the folder of each."""

from pathlib import Path

_RELEASED = Path(__file__).resolve().parents[3] / "tests/released"

RELEASES = {
    "0.2.0": _RELEASED / "8e84b4f",
    "0.3.0": _RELEASED / "4c6ec0e",
    "0.4.0": _RELEASED / "87a25dc",
    "0.5.0": _RELEASED / "e30625d",
    "0.6.0": _RELEASED / "26f3862",
}
