"""Kahuna's calls over gRPC and over plain HTTP. Both return the messages of kahuna.proto, so tests can use either."""

import base64

import kahuna_pb2 as kahuna
import kahuna_pb2_grpc

from nodes import LONG_MS, TIMEOUT, poll

# For each method: its request, its response and its path.
METHODS = {
    "TryLock": (kahuna.TryLockRequest, kahuna.TryLockResponse, "try-lock"),
    "TryExtendLock": (kahuna.ExtendLockRequest, kahuna.ExtendLockResponse, "try-extend"),
    "Unlock": (kahuna.UnlockRequest, kahuna.UnlockResponse, "try-unlock"),
    "GetLock": (kahuna.GetLockRequest, kahuna.GetLockResponse, "get-info"),
}


class Locker:
    def __init__(self, node):
        self.node = node
        self.headers = {"authorization": "Bearer xxx"}

    def lock(self, name, owner, lease_ms=LONG_MS, durability=kahuna.PERSISTENT):
        return self.send("TryLock", Resource=name, Owner=owner, ExpiresMs=lease_ms, Durability=durability)

    def extend(self, name, owner, lease_ms=LONG_MS, durability=kahuna.PERSISTENT):
        return self.send("TryExtendLock", Resource=name, Owner=owner, ExpiresMs=lease_ms, Durability=durability)

    def unlock(self, name, owner, durability=kahuna.PERSISTENT):
        return self.send("Unlock", Resource=name, Owner=owner, Durability=durability)

    def get(self, name, durability=kahuna.PERSISTENT):
        return self.send("GetLock", Resource=name, Durability=durability)

    def send(self, method, **fields):
        reply = self.send_once(method, **fields)
        if reply.Type == kahuna.MUST_RETRY:
            reply = poll(lambda: self.send_once(method, **fields), lambda reply: reply.Type != kahuna.MUST_RETRY)
            if method == "Unlock" and reply.Type == kahuna.LOCK_DOES_NOT_EXIST:
                reply.Type = kahuna.UNLOCKED  # An earlier attempt has freed the lock.
        return reply


class GrpcLocker(Locker):
    def send_once(self, method, **fields):
        request, _, _ = METHODS[method]
        with self.node.channel() as channel:
            call = getattr(kahuna_pb2_grpc.LockerStub(channel), method)
            # Without a deadline, a node looks for a leader as long as it does for HTTP.
            return call.future(request(**fields), metadata=list(self.headers.items())).result(TIMEOUT)

    def batch(self, requests):
        with self.node.channel() as channel:
            call = kahuna_pb2_grpc.LockerStub(channel).BatchClientLockRequests
            return list(call(iter(requests), timeout=TIMEOUT, metadata=list(self.headers.items())))


class HttpLocker(Locker):
    def send_once(self, method, **fields):
        _, response, path = METHODS[method]
        body = {key[0].lower() + key[1:]: value for key, value in fields.items()}
        if "owner" in body:
            body["owner"] = base64.b64encode(body["owner"]).decode()
        http_reply = self.node.send_once("POST", f"/v1/locks/{path}", json=body, headers=self.headers)
        assert http_reply.status_code == 200, http_reply.text
        body = http_reply.json()
        reply = response(Type=body["type"], ServedFrom=body["servedFrom"])
        if reply.Type in (kahuna.LOCKED, kahuna.EXTENDED, kahuna.GOT):
            reply.FencingToken = body["fencingToken"]
        if reply.Type == kahuna.GOT:
            reply.Owner = base64.b64decode(body["owner"], validate=True)
            reply.ExpiresNode, reply.ExpiresPhysical, reply.ExpiresCounter = (body["expires"][key] for key in "nlc")
        return reply
