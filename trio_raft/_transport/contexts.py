"""SSL contexts that trust no CA until one is loaded, also in a program that uses truststore.

truststore replaces ``ssl.SSLContext`` with a subclass that adds the host's CAs at each connection.  Anyone with a
certificate from one of those could enter the cluster.  Subclasses of other libraries, such as gevent, stay in use.

House rule: look ``ssl.SSLContext`` up at each call, because a program may replace it at any time.
"""

import ssl
import sys
from functools import partial


def new_context(protocol: int, socket_class: type[ssl.SSLSocket]) -> ssl.SSLContext:
    """A context without CAs, whose ``wrap_socket`` returns a ``socket_class``."""
    classes: tuple[type[ssl.SSLContext], ...] = ssl.SSLContext.__mro__
    context = next(each for each in classes if not _is_from_truststore(each))(protocol)
    context.sslsocket_class = socket_class
    gevent_ssl = sys.modules.get("gevent.ssl")
    if type(context) is not classes[0] and gevent_ssl and issubclass(socket_class, gevent_ssl.SSLSocket):
        # Only gevent's method can create its sockets, and gevent's class may have been skipped with truststore's.
        vars(context)["wrap_socket"] = partial(gevent_ssl.SSLContext.wrap_socket, context)
    return context


def set_property(context: ssl.SSLContext, name: str, value: int) -> None:
    """Set a property of a context from ``new_context``, such as ``verify_mode``."""
    if type(context) is ssl.SSLContext:
        setattr(context, name, value)
    else:
        # Python's setters pass the value to the base of ``ssl.SSLContext``.  Now that this name means a subclass, they
        # would call themselves for ever.  So go to the class that is written in C, the last one before ``object``.
        getattr(type(context).__mro__[-2], name).__set__(context, value)


def _is_from_truststore(kind: type) -> bool:
    """Is the class or one of its bases defined in truststore, or in a copy such as ``pip._vendor.truststore``?"""
    return any("truststore" in each.__module__.split(".") for each in kind.__mro__)
