"""The command `python -m waybill worker`."""

import sys

from waybill._worker._command import main

if __name__ == "__main__":
    if sys.argv[1:2] != ["worker"]:
        print("usage: python -m waybill worker MODULE:NAME [flags]", file=sys.stderr)
        sys.exit(2)
    sys.exit(main(sys.argv[2:]))
