"""What people do with Helm and the client libraries. `run` installs them and makes the cluster."""

import json
import os
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

import helm_python
from kubernetes import config, dynamic
from kubernetes.dynamic import exceptions

CHART = Path(__file__).with_name("chart")
NAMESPACE = "clients"
# Seconds. It only ends a test that would never end.
LIMIT = 180


def kubectl(words, text=None):
    command = [os.environ["KUBECTL"], "--namespace", NAMESPACE, *words.split()]
    return subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def until(what, path, expected):
    deadline = time.monotonic() + LIMIT
    while (seen := kubectl(f"get {what} --ignore-not-found --output=jsonpath={{{path}}}")) != expected:
        assert time.monotonic() < deadline, f"{path} of {what} is {seen!r}, not {expected!r}"
        time.sleep(1)


def define(group):
    kubectl("apply --filename=-", (CHART / "crds/boats.yaml").read_text().replace("helm.example.com", group))
    kubectl(f"wait --for=condition=Established crd/boats.{group}")


def boat(group, name, **spec):
    return {"apiVersion": f"{group}/v1", "kind": "Boat", "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec}


class Helm(unittest.TestCase):
    def test_a_release_is_installed_tested_upgraded_rolled_back_and_removed(self):
        values, wait = {"image": os.environ["IMAGE"]}, {"wait": "watcher", "timeout": LIMIT}
        with helm_python.Config(kubeconfig_path=os.environ["KUBECONFIG"], namespace=NAMESPACE) as helm:
            helm.install(CHART, "marina", {**values, "color": "red"}, namespace=NAMESPACE, **wait)
            self.assertIn("red", helm.test("marina", logs=True, timeout=LIMIT)["logs"])
            helm.upgrade(CHART, "marina", {**values, "color": "blue"}, **wait)
            self.assertEqual(kubectl("logs job/migrate"), "2")
            self.assertIn("blue", helm.test("marina", logs=True, timeout=LIMIT)["logs"])
            with self.assertRaisesRegex(helm_python.HelmError, "masts are not taken down"):
                helm.upgrade(CHART, "marina", {**values, "color": "blue", "masts": 1}, **wait)
            helm.rollback("marina", version=1, **wait)
            until("boats.helm.example.com/marina", ".spec.color", "red")
            self.assertEqual(helm.status("marina")["revision"], 4)
            helm.uninstall("marina", **wait)
        self.assertEqual(kubectl("get boats.helm.example.com,deployments,services --output=name"), "")
        until("pods --selector=app=marina", ".items[*].metadata.name", "")


class Dynamic(unittest.TestCase):
    def test_a_custom_kind_is_found_applied_paged_and_watched(self):
        group = "dynamic.example.com"
        define(group)
        cache = self.enterContext(tempfile.TemporaryDirectory())
        client = dynamic.DynamicClient(config.new_client_from_config(), cache_file=f"{cache}/discovery")
        boats = client.resources.get(api_version=f"{group}/v1", kind="Boat")
        first = boats.create(boat(group, "a", color="red", unknown=1))
        self.assertEqual(first.to_dict()["spec"], {"color": "red", "masts": 1})
        boats.server_side_apply(boat(group, "b", color="red"), field_manager="one")
        with self.assertRaises(exceptions.ConflictError):
            boats.server_side_apply(boat(group, "b", color="blue"), field_manager="two")
        boats.server_side_apply(boat(group, "b", color="blue"), field_manager="two", force_conflicts=True)
        with self.assertRaises(exceptions.UnprocessibleEntityError):
            boats.patch(boat(group, "a", masts=0), content_type="application/merge-patch+json")
        rest = boats.get(_continue=boats.get(limit=1).metadata["continue"])
        self.assertEqual([item.metadata.name for item in rest.items], ["b"])
        boats.delete("a", NAMESPACE)
        events = boats.watch(field_selector="spec.color=red", resource_version=first.metadata.resourceVersion, timeout=LIMIT)
        seen = [(event["type"], event["object"].metadata.name) for _, event in zip(range(3), events)]
        self.assertEqual(seen, [("ADDED", "b"), ("DELETED", "b"), ("DELETED", "a")])


class Controller:
    """The same controller by each library, in a pod, with no more rights than it needs."""

    command = ""
    repairs = False

    def start(self, name, group):
        kubectl(f"create serviceaccount {name}")
        kubectl(f"create role {name} --verb=get,list,watch,create,patch --resource=configmaps,events,boats.{group},boats.{group}/status")
        kubectl(f"create clusterrole {name} --verb=list,watch --resource=customresourcedefinitions,namespaces")
        for role in ["role", "clusterrole"]:
            kubectl(f"create {role}binding {name} --{role}={name} --serviceaccount={NAMESPACE}:{name}")
        # The interpreters and libraries as they are installed on this machine.
        places = {"usr": "/usr", "lib": "/lib", "lib64": "/lib64", "clients": os.environ["CLIENTS"]}
        kubectl("create --filename=-", json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
            "serviceAccountName": name, "imagePullSecrets": [{"name": "pull"}], "terminationGracePeriodSeconds": 1,
            "restartPolicy": "Never",
            "volumes": [{"name": place, "hostPath": {"path": path}} for place, path in places.items()],
            "containers": [{"name": name, "image": os.environ["IMAGE"], "command": self.command.split(), "workingDir": "/clients",
                            "volumeMounts": [{"name": place, "mountPath": f"/{place}", "readOnly": True} for place in places]}]}}))
        self.addCleanup(kubectl, f"delete pod {name} --wait=false")

    def test_it_owns_a_child_reports_and_finalizes(self):
        name = type(self).__name__.lower()
        group = f"{name}.example.com"
        own, child = f"boats.{group}/{name}", f"configmap/{name}"
        define(group)
        # The first state reaches it by a list, the second by a watch.
        kubectl("apply --filename=-", json.dumps(boat(group, name, color="red")))
        self.start(name, group)
        try:
            until(own, ".status.color", "red")
            kubectl("apply --filename=-", json.dumps(boat(group, name, color="blue")))
            until(own, ".status.color", "blue")
            if self.repairs:
                kubectl(f"delete {child} --wait=false")
            until(child, ".data.color", "blue")
            kubectl(f"delete {own} --timeout={LIMIT}s")
            until(child, ".metadata.name", "")
        except Exception as failure:
            failure.add_note(kubectl(f"logs {name} --tail=40"))
            raise
        self.assertIn(f"scrapped {name}", kubectl(f"logs {name}"))


class Kopf(Controller, unittest.TestCase):
    command = f"env PYTHONPATH=python /usr/bin/python3 -m kopf run --standalone --namespace={NAMESPACE} boats.py"


class Node(Controller, unittest.TestCase):
    command = "/clients/node boats.mjs"


class KubeRs(Controller, unittest.TestCase):
    command = "/clients/kube-rs/target/debug/boats"
    repairs = True


if __name__ == "__main__":
    unittest.main()
