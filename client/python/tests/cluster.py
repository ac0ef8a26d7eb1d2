"""The cluster of tests/harness, with a client that administers it."""

import harness

import tollgate_client as tollgate

PATIENCE = 180


class Cluster(harness.Cluster):
    """Three nodes that answer requests when the `with` block begins."""

    def wait_until_ready(self):
        super().wait_until_ready()
        self.client = self.enter_context(tollgate.Client(self.addresses, deadline=PATIENCE))
        self.client.request("ResourceService/ListResources", idempotent=True)

    def kill_leader(self):
        """Kills the leader with SIGKILL, and returns that node."""
        leader = self.leader()
        leader.kill()
        return leader

    def define(self, name, **limits):
        """A resource with so many slots, or so many calls a second."""
        kinds = {
            "slots": lambda slots: {"concurrency": {"slots": slots, "leaseDefault": "20s"}},
            "per_second": lambda rate: {"tokenBucket": {"capacity": str(rate), "refillAmount": str(rate), "refillPeriod": "1s"}},
        }
        limits = [{"name": name, **kinds[name](amount)} for name, amount in limits.items()]
        self.client.request("ResourceService/CreateResource", {"resource": {"name": name, "limits": limits}})
        return name

    def held(self, name):
        """The slots that are held."""
        return self.client.request("ResourceService/GetResourceUsage", {"name": name}, idempotent=True).get("held", [])

    def wait_for(self, condition):
        assert harness.eventually(condition, PATIENCE), "it never came"
