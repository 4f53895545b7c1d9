"""Follow docs/llm-d.md with Envoy, llm-d's picker and sidecar, and two vLLM servers that transfer KV through NIXL.

Only Kubernetes is replaced: `kvcluster discover` reads a fixed pod list, and the picker a file.
Several programs bind every interface, so `make test-llmd-engines` runs this in a network namespace.
"""

import argparse
import json
import random
import shutil
import signal
import sys
import tempfile
import threading
import urllib.request
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]
from nodes import HTTP, Cluster, wait_for
from servers import VLLM, await_http, start

DEPLOY = Path(__file__).parents[2] / "deploy"
NODES, BLOCK = 16400, 32
GATEWAY, PICKER = "http://127.0.0.1:8080", "http://127.0.0.1:9090"
PODS = {"prefill": ("127.0.0.2", 8100), "decode": ("127.0.0.3", 8000)}  # the sidecar serves the decode pod's port
ENGINES = {"prefill": PODS["prefill"], "decode": ("127.0.0.1", 8200)}
PREFILL, DECODE = (f"http://{host}:{port}" for host, port in ENGINES.values())


class PodList(BaseHTTPRequestHandler):
    """The part of an API server that discovery uses."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        if "watch=true" in self.path:
            self.rfile.read()  # nothing changes until the client leaves
            return
        pods = [{
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"namespace": "inference", "name": role, "uid": role, "labels": {"llm-d.ai/role": role}, "annotations": {"kvcluster/http-port": str(port)}},
            "status": {"podIP": ip, "phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
        } for role, (ip, port) in PODS.items()]
        self.wfile.write(json.dumps({"apiVersion": "v1", "kind": "PodList", "metadata": {"resourceVersion": "1"}, "items": pods}).encode())

    def log_message(self, *_: Any) -> None:
        pass


def vllm_command(model: str, role: str) -> list[str]:
    host, port = ENGINES[role]
    transfer = {"kv_connector": "NixlConnector", "kv_role": "kv_producer" if role == "prefill" else "kv_consumer"}
    return [
        "env", f"VLLM_NIXL_SIDE_CHANNEL_PORT={port + 1}", VLLM, "serve", model, f"--host={host}", f"--port={port}", f"--block-size={BLOCK}",
        "--dtype=float32", "--enforce-eager", "--max-model-len=1024", "--max-num-batched-tokens=512", "--max-num-seqs=8",
        "--kv-cache-memory-bytes=200000000", "--gpu-memory-utilization=0.1", "--enable-prefix-caching", "--enable-prompt-tokens-details", "--enable-scale-out",
        "--kv-events-config", (DEPLOY / "engines/vllm-free-ports.json").read_text(), "--kv-transfer-config", json.dumps(transfer)]


def discover(stack: ExitStack, binary: Path, directory: Path, nodes: str) -> None:
    api = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), PodList))
    threading.Thread(target=api.serve_forever, daemon=True).start()
    stack.callback(api.shutdown)
    kubeconfig = directory / "kubeconfig"
    kubeconfig.write_text(json.dumps({
        "current-context": "test", "contexts": [{"name": "test", "context": {"cluster": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": f"http://127.0.0.1:{api.server_port}"}}]}))
    start(stack, directory / "discover.log", [
        str(binary), "discover", "--server", nodes, "--namespace", "inference", "--selector", "llm-d.ai/role", "--kubeconfig", str(kubeconfig)])


def picker_command(picker: Path, directory: Path, nodes: str) -> list[str]:
    """Adapt the example configuration to this machine."""
    config = yaml.safe_load((DEPLOY / "llmd/picker.yaml").read_text())
    parameters = {plugin["type"]: plugin.get("parameters") for plugin in config["plugins"]}
    parameters["token-producer"]["vllm"]["url"] = PREFILL
    parameters["kvcluster"].update(server=nodes, timeout="2s")  # the engines use every core
    endpoints = [{"name": role, "address": ip, "port": str(port), "labels": {"llm-d.ai/role": role}} for role, (ip, port) in PODS.items()]
    (directory / "endpoints.yaml").write_text(yaml.safe_dump({"endpoints": endpoints}))
    config["plugins"].append({"type": "file-discovery", "parameters": {"path": str(directory / "endpoints.yaml")}})
    config["dataLayer"] = {"discovery": {"endpoints": {"pluginRef": "file-discovery"}}}
    (directory / "picker.yaml").write_text(yaml.safe_dump(config))
    return [str(picker), f"--config-file={directory}/picker.yaml", "--pool-name=demo", "--metrics-endpoint-auth=false", "--tracing=false", "--refresh-metrics-interval=1s"]


def metric(url: str, name: str) -> float:
    """Return the sum of a metric's series."""
    lines = HTTP.open(url + "/metrics", timeout=60).read().decode().splitlines()
    return sum(float(line.rsplit(" ", 1)[1]) for line in lines if line.startswith((name + "{", name + " ")))


def ask(model: str, what: str, prompt: int, remote: bool, **fields: str) -> None:
    """Send a chat of about 200 tokens, and check on both engines where it was prefilled."""
    rng = random.Random(prompt)
    text = f"List {prompt}: " + " ".join(str(rng.randrange(100, 999)) for _ in range(40)) + ". Which number comes first?"
    body = {"model": model, "messages": [{"role": "user", "content": text}], "max_tokens": 4, "temperature": 0, **fields}
    counters = (PREFILL, "vllm:request_success_total"), (DECODE, "vllm:nixl_bytes_transferred_sum"), (PICKER, "kvcluster_llmd_cached_tokens_total")
    before = [metric(*counter) for counter in counters]
    answer = json.load(HTTP.open(urllib.request.Request(GATEWAY + "/v1/chat/completions", json.dumps(body).encode(), {"Content-Type": "application/json"}), timeout=300))
    prefills, moved, predicted = (metric(*counter) - was for counter, was in zip(counters, before))
    cached = (answer["usage"].get("prompt_tokens_details") or {}).get("cached_tokens", 0)
    print(f"{what:44} {prefills:.0f} remote prefills, {moved:8.0f} bytes moved, {cached:3} of {answer['usage']['prompt_tokens']} tokens cached", flush=True)
    assert answer["choices"][0]["message"]["content"], "the model gave no answer"
    assert (prefills, moved > 0) == (int(remote), remote), f"expected {'a' if remote else 'no'} remote prefill"
    assert remote or predicted == cached > 0, f"the plugin predicted {predicted} tokens"


def start_engines(stack: ExitStack, model: str, directory: Path) -> None:
    engines = [start(stack, directory / f"{role}.log", vllm_command(model, role)) for role in ENGINES]
    for engine, url in zip(engines, (PREFILL, DECODE)):
        await_http(engine, url + "/health")


def check(stack: ExitStack, args: argparse.Namespace, directory: Path) -> None:
    start(stack, directory / "sidecar.log", [str(args.sidecar), "--port=8000", "--model-server-port=8200", "--secure-serving=false"])
    cluster = Cluster(stack, args.binary, directory, NODES, 3)
    discover(stack, args.binary, directory, ",".join(f"127.0.0.1:{port}" for port in cluster.nodes))
    wait_for("active streams", lambda: [s["status"] for s in cluster.streams().values()] == ["active"] * len(PODS))
    wait_for("full replication", lambda: not cluster.call("/status").get("cannot_lose"))

    def decode_stream() -> Any:
        return cluster.streams()["k8s/inference/decode/decode"]

    # The worst node to lose both ingests the decode engine's events and answers the picker.
    victim = int(decode_stream()["reader"].removeprefix("node"))
    command = picker_command(args.picker, directory, ",".join(f"127.0.0.1:{port}" for port in sorted(cluster.nodes, key=lambda port: port != victim)))

    def start_picker() -> ExitStack:
        running = stack.enter_context(ExitStack())
        await_http(start(running, directory / "picker.log", command), PICKER + "/metrics")
        await_http(start(running, directory / "envoy.log", [str(args.envoy), "-c", str(DEPLOY / "envoy.yaml"), "--concurrency", "1", "--disable-hot-restart"]), GATEWAY + "/v1/models")
        return running

    def new_and_repeat(what: str, prompt: int, **fields: str) -> None:
        held = decode_stream()["held"]
        ask(args.model, what, prompt, remote=True, **fields)
        wait_for("the decode engine's events", lambda: decode_stream().get("held", held) != held)
        ask(args.model, "  its repeat", prompt, remote=False, **fields)

    picker = start_picker()
    new_and_repeat("a new prompt", 1)
    new_and_repeat("the same prompt with a salt", 1, cache_salt="tenant")
    picker.close()
    start_picker()
    ask(args.model, "the first prompt, through a new picker", 1, remote=False)

    cluster.nodes.pop(victim).kill()
    ask(args.model, "the first prompt, right after killing a node", 1, remote=False)
    wait_for("failover", lambda: (s := decode_stream())["status"] == "active" and s.get("reader") != f"node{victim}" and "held" in s)
    new_and_repeat("a new prompt without that node", 2)

    for node in cluster.nodes.values():
        node.kill()
    for prompt in range(3, 7):
        ask(args.model, "a new prompt without any node", prompt, remote=True)
    assert metric(PICKER, "kvcluster_llmd_index_available") == 0, "the plugin did not notice the outage"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in "binary", "picker", "sidecar", "envoy":
        parser.add_argument("--" + program, type=Path, required=True)
    parser.add_argument("--model", required=True, help="a model in the Hugging Face cache")
    args = parser.parse_args()
    if Path("/proc/net/route").read_text().count("\n") > 1:  # a new namespace has only the heading
        parser.error("the engines would publish prompts to the network; use make test-llmd-engines")
    directory = Path(tempfile.mkdtemp(prefix="kvcluster-llmd-"))
    print(f"starting two vLLM servers; logs are in {directory} and are kept on failure", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with ExitStack() as stack:
        start_engines(stack, args.model, directory)
        check(stack, args, directory)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
