// Starts Pyodide, and installs the network layer's wheel. micropip finds its dependencies in this origin's index.
import { loadPyodide } from "./node_modules/pyodide/pyodide.mjs";

export async function start(options) {
  const pyodide = await loadPyodide(options);
  const wheels = await (await fetch("wheels.json")).json();
  await pyodide.loadPackage(`${location.origin}/${wheels.micropip}`);
  const micropip = pyodide.pyimport("micropip");
  // An index of our own also goes before Pyodide's lock file, whose wheels npm does not bring.
  micropip.set_index_urls(`${location.origin}/index`);
  await micropip.install(`${location.origin}/${wheels["orbit-lite"]}`);
  pyodide.unpackArchive(await (await fetch("packages.zip")).arrayBuffer(), "zip");
  return pyodide;
}
