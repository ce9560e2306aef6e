// Writes the commands for a run, to be pasted into a POSIX shell, or on Windows into cmd.exe.

const KEY_KINDS = { s: "string", i: "int32", l: "int64", n: "none" };
/* Characters that a page cannot show, or that copying would change. */
const INVISIBLE = /(?! )[\p{C}\p{Z}]/gu;

const byteEscapes = text => [...new TextEncoder().encode(text)].map(byte => `\\${byte.toString(8).padStart(3, "0")}`).join("");

function shellWord(text) {
  if (/^[\w@%+:,./-]+$/.test(text)) return text;
  if (text.search(INVISIBLE) < 0) return `'${text.replaceAll("'", "'\\''")}'`;
  return `$'${text.replace(/[\\'!]/g, byteEscapes).replace(INVISIBLE, byteEscapes)}'`;
}

/* The same for cmd.exe, by the rules of `cmd_word` in Python. It has no escapes for invisible characters. */
function cmdWord(text) {
  if (/^[\w./:=+-][\w./:=+@-]*$/.test(text)) return text;
  const inQuotes = part => part && `"${part.replace(/(\\+)(?="|$)/g, "$1$1").replaceAll('"', '""')}"`;
  return text.split("%").map(inQuotes).join("%") || '""';
}

/* Returns where commands reach a node. Without TLS, it takes them only through a loopback address. */
const endpointOf = url => url.replace(/^http:\/\/(?!127\.|\[::1\]).*:/, "http://localhost:");

/* Returns the words of `orbit-lite workflows VERB`, or null if no command line can name the run. */
function commandWords(verb, address, id, endpoint, isWindows = navigator.platform.startsWith("Win")) {
  const [, type, keyKind, key] = address.match(/^([^:]+):([siln]):(.*)$/s) ?? [];
  if (!type || `${address}${id}`.includes("\0")) return null;
  if (isWindows && `${address}${id}`.search(INVISIBLE) >= 0) return null;
  const options = endpoint ? ["-e", endpoint] : [];
  if (keyKind !== "s" || /^(-?\d+|-)$/.test(key)) options.push("--key-kind", KEY_KINDS[keyKind]);
  const names = [type, keyKind === "n" ? "-" : key, id];
  if (names.some(name => /^-./s.test(name))) options.push("--");
  return ["orbit-lite", "workflows", verb, ...options, ...names].map(isWindows ? cmdWord : shellWord);
}

function commandRow([purpose, words]) {
  const code = element("code");
  // Each word has its own direction, or two words in Hebrew would seem to swap places.
  code.append(...words.flatMap(word => [" ", element("span", "", word)]).slice(1));
  const copy = element("button", "", "Copy");
  copy.setAttribute("aria-label", `Copy the command: ${purpose}`);
  copy.onblur = () => { copy.textContent = "Copy"; };
  copy.onclick = async () => {
    getSelection().selectAllChildren(code);
    try {
      await navigator.clipboard.writeText(words.join(" "));
      copy.textContent = "Copied";
    } catch {  // only localhost and HTTPS have a clipboard
      copy.textContent = "Selected";
    }
  };
  return entry(element("span", "soft", purpose), code, copy);
}
