"""The version of the package, for modules below its ``__init__``."""

VERSION = "0.21.0.dev0"
