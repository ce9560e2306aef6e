// The clients in the browser. Each takes the arguments of `call` in caller.py, and describes the outcome as it does.
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { createClient } from "@connectrpc/connect";
import { createConnectTransport, createGrpcWebTransport } from "@connectrpc/connect-web";
import { GrpcWebClientBase, MethodDescriptor } from "grpc-web";
import { Probe, ReplySchema, RequestSchema } from "./probe_pb.js";

const METADATA = { "x-sent": "hello" };

async function connect(createTransport, useBinaryFormat, { url, method, action, text, timeout, cancels }) {
  const client = createClient(Probe, createTransport({ baseUrl: url, useBinaryFormat }));
  const outcome = { replies: [], code: 0 };
  const controller = new AbortController();
  const options = {
    headers: METADATA,
    timeoutMs: timeout * 1000,
    signal: controller.signal,
    onHeader: (headers) => (outcome.header = headers.get("x-header")),
    onTrailer: (trailers) => (outcome.trailer = trailers.get("x-trailer")),
  };
  try {
    const request = { action, text };
    for await (const reply of method === "Get" ? [client.get(request, options)] : client.watch(request, options)) {
      outcome.replies.push(reply.text);
      if (cancels) controller.abort();
    }
  } catch (error) {
    return { ...outcome, code: error.code, message: error.rawMessage };
  }
  return outcome;
}

function google(format, { url, method, action, text, timeout, cancels }) {
  const path = `/probe.Probe/${method}`;
  const encode = (request) => toBinary(RequestSchema, create(RequestSchema, request));
  const decode = (bytes) => fromBinary(ReplySchema, bytes);
  const kind = method === "Get" ? "unary" : "server_streaming";
  const descriptor = new MethodDescriptor(path, kind, Object, Object, encode, decode);
  const call = [url + path, { action, text }, { ...METADATA, deadline: Date.now() + timeout * 1000 }, descriptor];
  const client = new GrpcWebClientBase({ format });
  const outcome = { replies: [], code: 0 };

  return new Promise((resolve) => {
    const fail = (error) => resolve({ ...outcome, code: error.code, message: error.message });
    let stream;
    if (method === "Get") {
      stream = client.rpcCall(...call, (error, reply) => {
        if (error) fail(error);
        else resolve({ ...outcome, replies: [reply.text] });
      });
    } else {
      stream = client.serverStreaming(...call);
      stream.on("error", fail);
      stream.on("end", () => resolve(outcome));
      stream.on("data", (reply) => {
        outcome.replies.push(reply.text);
        if (cancels) {
          stream.cancel();
          resolve(outcome);
        }
      });
    }
    stream.on("metadata", (headers) => (outcome.header = headers["x-header"]));
    stream.on("status", (status) => (outcome.trailer = status.metadata?.["x-trailer"]));
  });
}

async function startPython() {
  const { start } = await import(`${location.origin}/start_python.js`);
  const [pyodide, caller] = await Promise.all([start(), fetch("caller.py")]);
  pyodide.runPython(await caller.text());
  return pyodide;
}

let started;

// Run Python, and return the value of its last expression, which is JSON.
window.python = async (code) => {
  started ??= startPython();
  return JSON.parse(await (await started).runPythonAsync(`import json\n${code}`));
};

window.callers = {
  "connect-json": (call) => connect(createConnectTransport, false, call),
  "connect-binary": (call) => connect(createConnectTransport, true, call),
  "connect-grpc-web": (call) => connect(createGrpcWebTransport, true, call),
  "google-text": (call) => google("text", call),
  "google-binary": (call) => google("binary", call),
  pyodide: (call) => python(`json.dumps(await call(**json.loads(${JSON.stringify(JSON.stringify(call))})))`),
};
