// Runs blocking_caller.py in Pyodide. A page imports this module, or starts it as a worker.
let pyodide;

// Run Python by `entry`, which is runPython or runPythonAsync. Return its value or error, and its text on stderr.
export async function run({ entry, code, target, hasJspi }) {
  if (!pyodide) {
    if (!hasJspi) delete WebAssembly.Suspending, delete WebAssembly.promising;
    const { start } = await import("./start_python.js");
    pyodide = await start({ env: { TARGET: target } });
    pyodide.runPython("from blocking_caller import *");
  }
  const errors = [];
  pyodide.setStderr({ batched: (line) => errors.push(line) });
  try {
    return { value: await pyodide[entry](code), errors };
  } catch (error) {
    return { errors: [...errors, error.message] };
  }
}

const workers = {};

export function runInWorker(job) {
  const worker = (workers[job.hasJspi] ??= new Worker(import.meta.url, { type: "module" }));
  worker.postMessage(job);
  return new Promise((resolve) => (worker.onmessage = ({ data }) => resolve(data)));
}

if (!globalThis.document) {
  onmessage = async ({ data }) => postMessage(await run(data).catch((error) => ({ errors: [error.message] })));
}
