"""As much of Kubernetes and cert-manager as examples/deploy/kubernetes needs, with pods as local processes."""

import functools
import re
import secrets
import shutil
from datetime import UTC, datetime, timedelta

import trio
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from tests.processes.deployed import DEPLOY, ended, get, until

NAMESPACE = "shop"
PURPOSES = {"server auth": ExtendedKeyUsageOID.SERVER_AUTH, "client auth": ExtendedKeyUsageOID.CLIENT_AUTH}


@functools.cache
def resources(kind):
    """Name → spec."""
    files = sorted((DEPLOY / "kubernetes").glob("*.yaml"))
    found = [each for file in files for each in yaml.safe_load_all(file.read_text())]
    return {each["metadata"]["name"]: each["spec"] for each in found if each["kind"] == kind}


class CertManager:
    """Fills Secrets as the issuers SelfSigned and CA do: with what the Certificate asks for, and nothing else."""

    def __init__(self):
        self.secrets, self._issued = {}, {}
        self.renew()

    def renew(self):
        for spec in resources("Certificate").values():
            self.issue(spec)

    def issue(self, spec):
        secret, issuer = spec["secretName"], resources("Issuer")[spec["issuerRef"]["name"]]
        assert (spec["privateKey"]["algorithm"], spec["privateKey"]["size"]) == ("ECDSA", 256)
        keeps_key = secret in self._issued and spec["privateKey"]["rotationPolicy"] == "Never"
        key = self._issued[secret][1] if keeps_key else ec.generate_private_key(ec.SECP256R1())
        names = [x509.NameAttribute(NameOID.COMMON_NAME, spec["commonName"])] if "commonName" in spec else []
        authority, signer = (None, key) if "selfSigned" in issuer else self._issued[issuer["ca"]["secretName"]]
        now = datetime.now(UTC)
        builder = x509.CertificateBuilder(
            issuer_name=authority.subject if authority else x509.Name(names),
            subject_name=x509.Name(names),
            public_key=key.public_key(),
            serial_number=x509.random_serial_number(),
            not_valid_before=now,
            not_valid_after=now + timedelta(hours=int(spec["duration"].removesuffix("h"))),
        )
        for extension, critical in _extensions(spec, key, signer):
            builder = builder.add_extension(extension, critical)
        certificate = builder.sign(signer, hashes.SHA256())
        self._issued[secret] = certificate, key
        self.secrets[secret] = {
            "tls.crt": certificate.public_bytes(Encoding.PEM),
            "tls.key": key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()),
            "ca.crt": (authority or certificate).public_bytes(Encoding.PEM),
        }


def _extensions(spec, key, signer):
    usages, is_ca = spec.get("usages", ["digital signature", "key encipherment"]), spec.get("isCA", False)
    signs, enciphers = "digital signature" in usages, "key encipherment" in usages
    yield x509.KeyUsage(signs, False, enciphers, False, False, is_ca, False, False, False), True
    yield x509.BasicConstraints(is_ca, None), True
    if is_ca:
        yield x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False
    else:
        yield x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), False
    if purposes := [PURPOSES[each] for each in usages if each in PURPOSES]:
        yield x509.ExtendedKeyUsage(purposes), False
    names = [*map(x509.DNSName, spec.get("dnsNames", ())), *map(x509.UniformResourceIdentifier, spec.get("uris", ()))]
    if names:
        yield x509.SubjectAlternativeName(names), "commonName" not in spec


def project(directory, files, mode=0o644):
    """Write or update a volume as the kubelet does: its names are links through ``..data``, which is swapped."""
    version = directory / f"..{secrets.token_hex(4)}"
    for path, data in files.items():
        (version / path).parent.mkdir(parents=True, exist_ok=True)
        (version / path).write_bytes(data)
        (version / path).chmod(mode)
    before = (directory / "..data").resolve() if (directory / "..data").exists() else None
    (directory / "..data_tmp").symlink_to(version.name)
    (directory / "..data_tmp").replace(directory / "..data")
    if before:
        shutil.rmtree(before)
    else:
        for each in version.iterdir():
            (directory / each.name).symlink_to(f"..data/{each.name}")


class StatefulSet:
    """The controller, and the kubelets of its pods."""

    def __init__(self, hosts, nursery):
        [(name, self.spec)] = resources("StatefulSet").items()
        self.template = self.spec["template"]["spec"]
        [self.container] = self.template["containers"]
        self.pods = [f"{name}-{number}" for number in range(self.spec["replicas"])]
        self.hosts, self.cert_manager = hosts, CertManager()
        self._nursery, self._running = nursery, {}
        service = resources("Service")[self.spec["serviceName"]]
        # Only then do the names exist before the pods are ready.
        assert (service["clusterIP"], service["publishNotReadyAddresses"]) == ("None", True)
        hosts.names |= {f"{pod}.{self.spec['serviceName']}.{NAMESPACE}.svc": pod for pod in self.pods}

    def address(self, pod, port_name):
        [port] = [each["containerPort"] for each in self.container["ports"] if each["name"] == port_name]
        return self.hosts.address(pod, port)

    @property
    def is_ordered(self):
        return self.spec.get("podManagementPolicy") != "Parallel"

    async def may_update(self, pod):
        """Would a rolling update delete this pod now? With Parallel, it looks only at the pods that it has updated."""
        watched = self.pods if self.is_ordered else self.pods[self.pods.index(pod) + 1 :]
        return all([await self.passes(each, "readinessProbe") for each in watched])

    async def create(self):
        for pod in self.pods:
            self.start(pod)
            if self.is_ordered:
                for each in list(self._running):
                    await self.wait_ready(each)
        for pod in self.pods:
            await self.wait_ready(pod)

    def start(self, pod):
        command = [*self.container["command"], *self.container["args"]]
        process = self.hosts.start(pod, *self._expanded(pod, command), self.mount(pod))
        self._running[pod] = process, trio.CancelScope()
        self._nursery.start_soon(self._watch, pod, *self._running[pod])

    async def delete(self, pod, number):
        """Send this signal, and return the exit status."""
        process, watch = self._running.pop(pod)
        watch.cancel()
        process.send_signal(number)
        return await ended(process)

    async def execute(self, pod, *command):
        """``kubectl exec``."""
        return await self.hosts.run(pod, *self._expanded(pod, command), self._mounts(pod))

    async def wait_ready(self, pod):
        """Asks more often than a kubelet, which may ask at the first moment, too."""
        await until(lambda: self.passes(pod, "startupProbe"))
        await until(lambda: self.passes(pod, "readinessProbe"))

    async def passes(self, pod, probe):
        request = self.container[probe]["httpGet"]
        response = await get(self.address(pod, request["port"]), request["path"])
        return response is not None and 200 <= response.status_code < 400

    def volume(self, pod, name):
        return self.hosts.directory / f"{name}-{pod}"

    def mount(self, pod):
        """Create the volumes that are missing, and update those from Secrets."""
        for claim in self.spec["volumeClaimTemplates"]:
            (self.volume(pod, claim["metadata"]["name"]) / "lost+found").mkdir(parents=True, exist_ok=True)
        for volume in self.template["volumes"]:
            sources = [each["secret"] for each in volume["projected"]["sources"]]
            stored = self.cert_manager.secrets
            files = {item["path"]: stored[each["name"]][item["key"]] for each in sources for item in each["items"]}
            project(self.volume(pod, volume["name"]), files, volume["projected"]["defaultMode"])
        return self._mounts(pod)

    def _mounts(self, pod):
        return {each["mountPath"]: self.volume(pod, each["name"]) for each in self.container["volumeMounts"]}

    def _expanded(self, pod, command):
        """The command and the variables. ``$(NAME)`` may name only an earlier variable."""
        fields, variables = {"metadata.name": pod, "metadata.namespace": NAMESPACE}, {}

        def expand(text):
            return re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)

        for each in self.container["env"]:
            field = each.get("valueFrom", {}).get("fieldRef")
            variables[each["name"]] = fields[field["fieldPath"]] if field else expand(each["value"])
        return list(map(expand, command)), variables

    async def _watch(self, pod, process, scope):
        """Nothing in these tests is a reason for a restart, so the liveness probe must not fail even once."""
        with scope:
            has_started = False
            while True:
                assert process.poll() is None, f"{pod} has ended"
                passes = await self.passes(pod, "livenessProbe" if has_started else "startupProbe")
                assert passes or not has_started, f"{pod} fails its liveness probe"
                has_started = passes
                await trio.sleep(0.5)
