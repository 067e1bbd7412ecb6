"""A TCP relay that delays one request."""

import contextlib
import socket
import threading


class Relay:
    """Passes connections on to `target`. The first one that sends `marker` is silent until `release`.

    With `disconnects`, its caller sees the end of the connection at once, and the target does not. `has_reacted` is
    set when the target has then replied, or has closed the connection.
    """

    def __init__(self, address, target):
        self.marker, self.release, self.disconnects = None, threading.Event(), False
        self.has_reacted = threading.Event()
        self.listener = socket.create_server(("127.0.0.1", int(address.split(":")[1])))
        threading.Thread(target=self.accept, args=[tuple(target.split(":"))], daemon=True).start()

    def accept(self, target):
        with contextlib.suppress(OSError):
            while True:
                caller, _ = self.listener.accept()
                with contextlib.suppress(ConnectionError):
                    node, is_silent = socket.create_connection(target), threading.Event()
                    for ends in (caller, node), (node, caller):
                        threading.Thread(target=self.copy, args=[*ends, is_silent], daemon=True).start()

    def copy(self, source, sink, is_silent):
        with contextlib.suppress(OSError), sink:
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                data, has_marker = self.receive(source, is_silent)
                if not data:
                    break
                sink.sendall(data)
                # The other direction must not wait here, because it reports the reaction.
                if self.disconnects and has_marker:
                    # A node may drop requests that arrive together with the end of their connection.
                    self.has_reacted.wait()
            sink.shutdown(socket.SHUT_RDWR)
        if is_silent.is_set():
            self.has_reacted.set()

    def receive(self, source, is_silent):
        """Returns the next bytes, and whether they contain the marker. The end of the connection waits, too."""
        data = source.recv(65536)
        has_marker = (marker := self.marker) and marker in data
        if has_marker:
            self.marker = None
            is_silent.set()
            if self.disconnects:
                source.shutdown(socket.SHUT_RDWR)
        if is_silent.is_set():
            self.release.wait()
        return data, has_marker
