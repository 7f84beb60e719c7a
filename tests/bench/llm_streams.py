"""What a meter adds to a streamed chat completion, beside an unmetered route and LiteLLM.

    python3 tests/bench/llm_streams.py --binary target/release/quorumgate [--litellm PATH]

- The time to the first event, for one request at a time.
- The proxy's CPU time per event, with 50 streams whose events arrive separately.
- Its resident memory per open stream. Each route gets a new cluster, so that freed memory is not reused.

The upstream is a mock. The metered route charges a monthly budget on three nodes. LiteLLM runs with one worker, without a database,
and so without budgets. Everything is on loopback.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile
import time

from cluster import cluster, token

sys.path.insert(0, str(pathlib.Path(__file__).parent.parent / "third_party"))
from gateway import PATIENCE_S, free_ports, read, until
from llm_mock import Mock, Stream, prompt, raise_open_files_limit

KEY = "sk-provider-0123456789"
GATEWAY = """
upstreams:
  mock: {endpoints: "http://127.0.0.1:PORT", credential: {env: PROVIDER_KEY}, body_idle_timeout: 5m}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
models:
  small: {max_input_tokens: 128000, max_output_tokens: 1024, per_million: {input: 0.15, output: 0.60}}
quotas:
  spend: {key: tenant, unit: USD, limit: 100000, period: month}
routes:
  - {name: unmetered, match: {path: /unmetered}, upstream: mock, access: {issuers: [dev]}}
  - {name: metered, match: {path: /metered}, upstream: mock, access: {issuers: [dev]}, meter: {api: openai-chat}, quotas: [spend]}
"""
TEXT = "The quick brown fox jumps over the lazy dog. " * 45
PARALLEL_STREAMS = 50
EVENT_INTERVAL_S = 0.01
ROUNDS = 3
# One tenant may hold only half of a node's streams.
TENANTS = 20


class Target:
    """A proxy, or the mock itself."""

    def __init__(self, pid, port, keys, prefix="/v1"):
        self.pid, self.port, self.keys, self.path = pid, port, itertools.cycle(keys), f"{prefix}/chat/completions"

    async def open(self, **script):
        stream = await Stream.open(self.port, next(self.keys), "small", prompt(TEXT, input=450, output=100, **script), self.path)
        assert stream.status == 200, stream.error
        return stream

    async def complete(self, **script):
        stream = await self.open(**script)
        assert await stream.finish(), "a stream was cut short"
        return stream.first_event_s

    def cpu_s(self):
        """From the scheduler's statistics, which are more precise than clock ticks."""
        return sum(int((task / "schedstat").read_text().split()[0]) for task in pathlib.Path(f"/proc/{self.pid}/task").iterdir()) / 1e9

    def memory(self):
        return int(re.search(r"VmRSS:\s+(\d+)", pathlib.Path(f"/proc/{self.pid}/status").read_text())[1]) << 10


async def first_event_ms(targets, requests):
    """The median for each target. They take turns, so that changes in the machine's load affect all alike."""
    samples = {name: [] for name in targets}
    for _ in range(requests):
        for name, target in targets.items():
            samples[name].append(await target.complete(events=2))
    return {name: statistics.median(seconds[requests // 10 :]) * 1e3 for name, seconds in samples.items()}


async def cpu_per_event_us(target, events):
    """Includes the start and the end of each stream."""
    before = target.cpu_s()
    await asyncio.gather(*(target.complete(events=events, seconds=events * EVENT_INTERVAL_S) for _ in range(PARALLEL_STREAMS)))
    return (target.cpu_s() - before) / (PARALLEL_STREAMS * events) * 1e6


async def memory_per_stream(target, mock, count, gate):
    """Returns the memory at rest, and the increase per stream."""
    await target.complete(events=2)
    before = target.memory()
    streams = []
    while len(streams) < count:
        streams += await asyncio.gather(*(target.open(events=2, gate=gate) for _ in range(min(PARALLEL_STREAMS, count - len(streams)))))
    added = target.memory() - before
    mock.open_gate(gate)
    assert all(await asyncio.gather(*(stream.finish() for stream in streams))), "a stream was cut short"
    return before, added / count


@contextlib.contextmanager
def gateway(binary, mock):
    with cluster(binary, GATEWAY.replace("PORT", str(mock.port))) as (nodes, secret):
        node = next(node for node in nodes if node.status()["role"] != "leader")
        keys = [token(secret, number, int(time.time())).decode() for number in range(TENANTS)]
        yield {name: Target(node.process.pid, node.http, keys, f"/{name}") for name in ["unmetered", "metered"]}


def wait_for_litellm(process, port):
    """Its imports can take more than a minute on a busy machine."""
    for _ in range(5):
        with contextlib.suppress(AssertionError):
            return until("LiteLLM", lambda: process.poll() is not None or read(f"http://127.0.0.1:{port}/health/liveliness"))
    raise TimeoutError("LiteLLM did not start")


@contextlib.contextmanager
def litellm(program, mock):
    (port,) = free_ports(1)
    model = {"model": "openai/small", "api_base": f"http://127.0.0.1:{mock.port}/v1", "api_key": KEY}
    settings = {"model_list": [{"model_name": "small", "litellm_params": model}], "litellm_settings": {"telemetry": False}}
    # Its price list and its other tables come from the package, not from the network.
    local = ["MODEL_COST_MAP", "ANTHROPIC_BETA_HEADERS", "AUTOROUTER_PRESETS", "BLOG_POSTS", "POLICY_TEMPLATES"]
    environment = {**os.environ, **{f"LITELLM_LOCAL_{name}": "True" for name in local}, "LITELLM_MASTER_KEY": KEY, "LITELLM_LOG": "ERROR"}
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        json.dump(settings, file)
        file.flush()
        command = [program, "--config", file.name, "--host", "127.0.0.1", "--port", str(port)]
        process = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            wait_for_litellm(process, port)
            assert process.poll() is None, f"LiteLLM exited with code {process.returncode}"
            yield Target(process.pid, port, [KEY])
        finally:
            process.kill()
            process.wait(PATIENCE_S)


async def measure(arguments, mock, stack):
    others = {"LiteLLM": stack.enter_context(litellm(arguments.litellm, mock))} if arguments.litellm else {}
    with gateway(arguments.binary, mock) as routes:
        first = await first_event_ms({"direct": Target(None, mock.port, [KEY]), **routes, **others}, arguments.requests)
        rounds = [{name: await cpu_per_event_us(target, arguments.events) for name, target in routes.items()} for _ in range(ROUNDS)]
    cpu = {name: statistics.median(one[name] for one in rounds) for name in routes}
    counts = dict.fromkeys(routes, arguments.streams)
    memory = {}
    for name in routes:
        with gateway(arguments.binary, mock) as fresh:
            memory[name] = await memory_per_stream(fresh[name], mock, counts[name], name)
    for name, target in others.items():
        counts[name] = arguments.litellm_streams
        memory[name] = await memory_per_stream(target, mock, counts[name], name)
        # LiteLLM aborts a stream after 100 equal chunks.
        cpu[name] = await cpu_per_event_us(target, min(arguments.events, 90))

    print("| proxy | first event | CPU per event | memory at rest | open streams | memory per stream |\n|---|---|---|---|---|---|")
    print(f"| none | {first['direct']:.2f} ms | | | | |")
    for name, (at_rest, per_stream) in memory.items():
        print(f"| {name} | {first[name]:.2f} ms | {cpu[name]:.1f} µs | {at_rest / 1e6:.0f} MB | {counts[name]:,} | {per_stream / 1e3:.1f} KB |")
    added_ms, added_cpu = first["metered"] - first["unmetered"], cpu["metered"] / cpu["unmetered"] - 1
    print(f"\nThe meter adds {added_ms:.2f} ms to the first event, and {added_cpu:.0%} to the CPU time per event.")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", required=True, type=os.path.abspath)
    parser.add_argument("--litellm", help="the `litellm` program of the package litellm[proxy]")
    parser.add_argument("--requests", type=int, default=300, help="for the time to the first event")
    parser.add_argument("--events", type=int, default=400, help="per stream, for the CPU time")
    parser.add_argument("--streams", type=int, default=5_000, help="for the memory")
    parser.add_argument("--litellm-streams", type=int, default=500, help="for LiteLLM's memory")
    arguments = parser.parse_args()
    raise_open_files_limit()
    os.environ["PROVIDER_KEY"] = KEY
    with contextlib.ExitStack() as stack:
        mock = stack.enter_context(contextlib.closing(Mock(free_ports(1)[0], KEY)))
        asyncio.run(measure(arguments, mock, stack))


if __name__ == "__main__":
    main()
