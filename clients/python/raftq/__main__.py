"""The entry point of `python -m raftq`."""

import sys

from ._cli import main
from ._core import flushed

if __name__ == "__main__":
    sys.exit(flushed(main(sys.argv[1:])))
