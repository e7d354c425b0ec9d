# SPDX-License-Identifier: Apache-2.0
"""The control plane of Kubernetes on loopback, a client of its API, and the rendered Helm chart.

etcd is downloaded from Debian. The other programs come from conda-forge (tools/install-conda).
"""
import http.client
import json
import os
import secrets
import shutil
import ssl
import sys
import tempfile

import yaml

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path += [os.path.join(HERE, "..", folder) for folder in ("lib/cluster", "kernel", "package")]

from qbdtest import SCALE, SKIPPED, require, run, say, wait_until  # noqa: E402
from vm import attempt, free_port  # noqa: E402

CHART = os.path.join(HERE, "..", "..", "tools", "packaging", "helm", "qbd-csi")
USER_NETWORK_HOST = "10.0.2.2"
# Later versions of kubelet need a newer containerd than Debian 12 has.
KUBERNETES = "kubernetes-server=1.34"
CONDA_PACKAGES = {
    "helm": "kubernetes-helm=4.2",
    "kubectl": "kubernetes-client=1.34",
    "kube-apiserver": KUBERNETES,
    "kube-controller-manager": KUBERNETES,
    "kube-proxy": KUBERNETES,
    "kube-scheduler": KUBERNETES,
    "kubelet": KUBERNETES,
}


def require_programs(*programs):
    """Skips the test if one of these programs, or one of ControlPlane, is not on the PATH."""
    for program in ("kube-apiserver", "openssl", *programs):
        if not shutil.which(program):
            package = CONDA_PACKAGES.get(program)
            advice = f"tools/install-conda {package}" if package else "tools/packages.txt"
            print(f"SKIP: {program} is not on the PATH; see {advice}")
            sys.exit(SKIPPED)


def unpack(package):
    """Puts the programs of a Debian package first on the PATH, without installing the package.

    Installing etcd or containerd would start a service, and containerd would remove Docker.
    Returns the directory with the package's files.
    """
    cache = os.path.join(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "qbd")
    root = f"{cache}/debian/{package}"
    if not os.path.exists(root):
        os.makedirs(os.path.dirname(root), exist_ok=True)
        with tempfile.TemporaryDirectory(dir=os.path.dirname(root)) as new:
            attempt(["apt-get", "download", package], f"{package} cannot be downloaded", cwd=new)
            run(["dpkg-deb", "-x", *os.listdir(new), "root"], cwd=new)
            try:
                os.rename(f"{new}/root", root)
            except OSError:
                if not os.path.exists(root):  # Another test may have been faster.
                    raise
    os.environ["PATH"] = f"{root}/usr/bin:{root}/usr/sbin:{os.environ['PATH']}"
    return root


def render(*helm_args, namespace="qbd"):
    """Returns the objects of the chart, for a release that is named qbd-csi."""
    options = ["--namespace", namespace, "--api-versions", "snapshot.storage.k8s.io/v1", *helm_args]
    text = run(["helm", "template", "qbd-csi", CHART, *options]).stdout
    return [obj for obj in yaml.safe_load_all(text) if obj]


class ControlPlane:
    """etcd and kube-apiserver with RBAC. They are ready when the constructor returns.

    Requests come from an administrator, unless they are given the `token` of a service account. An
    object without a namespace goes into `namespace`, which the constructor creates.

    A guest reaches the server at `address`. The default stands for 127.0.0.1 in qemu's user
    network. Any other makes the server listen on all addresses, so use a network namespace then.
    """

    SECURITY = [
        "--authorization-mode=RBAC",
        # These two depend on controllers that do not run here.
        "--disable-admission-plugins=ServiceAccount,TaintNodesByCondition",
    ]

    def __init__(self, t, namespace="qbd", address=USER_NETWORK_HOST):
        self.address = address
        self.test, self.namespace, self.dir = t, namespace, t.path("kubernetes")
        self.port, self.token = free_port(), secrets.token_hex(16)
        self.cert, self.key = f"{self.dir}/cert.pem", f"{self.dir}/key.pem"
        self.kubeconfig = f"{self.dir}/kubeconfig"
        self.processes, self.resources = {}, {}
        os.mkdir(self.dir)
        t.on_failure.append(self.show_logs)
        self._write_credentials()
        self.context = ssl.create_default_context(cafile=self.cert)
        self._start_apiserver(self._start_etcd())
        wait_until("kube-apiserver is ready", self._is_ready, 150, 0.5)
        self.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}})
        say(f"kube-apiserver {self.get('/version')['gitVersion']} is ready")

    def _write_credentials(self):
        run(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=test "
            f"-addext subjectAltName=IP:127.0.0.1,IP:192.0.2.1,IP:{self.address}".split()
            + ["-keyout", self.key, "-out", self.cert]
        )
        with open(f"{self.dir}/tokens.csv", "w") as f:
            f.write(f"{self.token},admin,admin,system:masters\n")
        with open(self.kubeconfig, "w", opener=lambda p, flags: os.open(p, flags, 0o600)) as f:
            f.write(self.kubeconfig_text("127.0.0.1", self.cert))

    def kubeconfig_text(self, address, cert):
        cluster = {"server": f"https://{address}:{self.port}", "certificate-authority": cert}
        return json.dumps(
            {
                "apiVersion": "v1",
                "kind": "Config",
                "clusters": [{"name": "test", "cluster": cluster}],
                "users": [{"name": "admin", "user": {"token": self.token}}],
                "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
                "current-context": "test",
            }
        )

    def _start(self, program, *options, name=None):
        name = name or program
        with open(f"{self.dir}/{name}.log", "w") as log:
            self.processes[name] = self.test.popen([program, *options], stdout=log, stderr=log)

    def _start_etcd(self):
        unpack("etcd-server")
        client, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        self._start(
            "etcd",
            f"--data-dir={self.dir}/etcd",
            f"--listen-client-urls={client}",
            f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}",
            "--unsafe-no-fsync",
        )
        return client

    def _start_apiserver(self, etcd):
        self._start(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--bind-address={'127.0.0.1' if self.address == USER_NETWORK_HOST else '0.0.0.0'}",
            f"--secure-port={self.port}",
            f"--tls-cert-file={self.cert}",
            f"--tls-private-key-file={self.key}",
            f"--token-auth-file={self.dir}/tokens.csv",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={self.cert}",
            f"--service-account-signing-key-file={self.key}",
            "--service-cluster-ip-range=10.96.0.0/24",
            # It refuses to advertise a loopback address.
            "--advertise-address=192.0.2.1",
            "--endpoint-reconciler-type=none",
            "--allow-privileged",
            # The cache needs progress notifications, which Debian's etcd does not send reliably.
            "--watch-cache=false",
            *self.SECURITY,
        )

    def start_controllers(self, *names):
        """Starts kube-scheduler, and kube-controller-manager with only these controllers."""
        common = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        self._start("kube-scheduler", *common)
        options = [f"--controllers={','.join(names)}", f"--root-ca-file={self.cert}"]
        self._start("kube-controller-manager", *common, *options)

    def start_node_controller(self):
        """Marks and taints the nodes that send no heartbeats, until stop_node_controller()."""
        options = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        options += ["--controllers=node-lifecycle-controller"]
        self._start("kube-controller-manager", *options, name="node-controller")

    def stop_node_controller(self):
        process = self.processes.pop("node-controller")
        process.kill()
        process.wait()

    def pod_environment(self, account="qbd-csi-controller", namespace="qbd"):
        """Returns the environment in which a program of qbd has that service account."""
        directory = tempfile.mkdtemp(dir=self.dir)
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
        token = self.expect("POST", path, {"spec": {"expirationSeconds": 86400}})["status"]["token"]
        shutil.copy(self.cert, f"{directory}/ca.crt")
        for name, text in ("token", token), ("namespace", namespace):
            with open(f"{directory}/{name}", "w") as f:
                f.write(text)
        return {
            "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "KUBERNETES_SERVICE_PORT": str(self.port),
            "QBD_SERVICE_ACCOUNT": directory,
        }

    def require_running(self):
        for program, process in self.processes.items():
            require(process.poll() is None, f"{program} has ended with {process.returncode}")

    def _is_ready(self):
        self.require_running()
        try:
            return self.call("GET", "/readyz")[0] == 200
        except OSError:
            return False

    def call(self, method, path, body=None, token=None):
        """Returns the status and the decoded reply. The body of a PATCH is a JSON merge patch."""
        headers = {
            "Authorization": f"Bearer {token or self.token}",
            "Content-Type": f"application/{'merge-patch+json' if method == 'PATCH' else 'json'}",
        }
        c = http.client.HTTPSConnection(
            "127.0.0.1", self.port, context=self.context, timeout=120 * SCALE
        )
        try:
            c.request(method, path, None if body is None else json.dumps(body), headers)
            response = c.getresponse()
            text = response.read().decode()
        finally:
            c.close()
        is_json = response.getheader("Content-Type") == "application/json"
        return response.status, json.loads(text) if is_json else text

    def expect(self, method, path, body=None, token=None):
        """Returns the reply of a request that must succeed."""
        status, reply = self.call(method, path, body, token)
        require(status < 300, f"{method} {path}: {status} {reply}")
        return reply

    def get(self, path):
        return self.expect("GET", path)

    def path_of(self, obj):
        """Returns the path of the object's collection, or None if the server has no such kind."""
        version, kind = obj["apiVersion"], obj["kind"]
        base = f"/apis/{version}" if "/" in version else f"/api/{version}"
        if (version, kind) not in self.resources:
            status, reply = self.call("GET", base)
            require(status in (200, 404), f"GET {base}: {status} {reply}")
            for resource in reply["resources"] if status == 200 else []:
                if "/" not in resource["name"]:
                    self.resources[version, resource["kind"]] = resource
        resource = self.resources.get((version, kind))
        if resource and resource["namespaced"]:
            base += f"/namespaces/{obj['metadata'].get('namespace', self.namespace)}"
        return resource and f"{base}/{resource['name']}"

    def create(self, obj, query="", token=None):
        """Returns the stored object. An unknown field is an error. `query` may be dryRun=All."""
        path = self.path_of(obj)
        require(path, f"kube-apiserver does not know {obj['apiVersion']} {obj['kind']}")
        return self.expect("POST", f"{path}?fieldValidation=Strict&{query}", obj, token)

    def show_logs(self):
        for program in self.processes:
            with open(f"{self.dir}/{program}.log", errors="replace") as f:
                print(f"--- {program}, its end\n" + "".join(f.readlines()[-10:]), flush=True)
