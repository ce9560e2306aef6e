// Writes commands, to be pasted into a POSIX shell, or on Windows into cmd.exe.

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

/* Returns the words of `orbit-lite COMMAND NAME...`, or null if no command line can hold the names. */
function commandLine(command, names, endpoint, isWindows = navigator.platform.startsWith("Win")) {
  if (names.join("").includes("\0")) return null;
  if (isWindows && names.join("").search(INVISIBLE) >= 0) return null;
  const [group, verb, ...options] = command;
  if (endpoint) options.unshift("-e", endpoint);
  if (names.some(name => /^-./s.test(name))) options.push("--");
  return ["orbit-lite", group, verb, ...options, ...names].map(isWindows ? cmdWord : shellWord);
}

/* The same for a command that takes an actor's type and key, and then a name. */
function actorCommand(command, address, name, endpoint, isWindows) {
  const [, type, keyKind, key] = address.match(/^([^:]+):([siln]):(.*)$/s) ?? [];
  if (!type) return null;
  const options = keyKind !== "s" || /^(-?\d+|-)$/.test(key) ? ["--key-kind", KEY_KINDS[keyKind]] : [];
  return commandLine([...command, ...options], [type, keyKind === "n" ? "-" : key, name], endpoint, isWindows);
}

/* The same for `orbit-lite workflows VERB`. */
const commandWords = (verb, address, id, endpoint, isWindows) => actorCommand(["workflows", verb], address, id, endpoint, isWindows);

/* Returns a command, and the button that copies it. */
function commandParts(purpose, words) {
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
  return [code, copy];
}

const commandRow = ([purpose, words]) => entry(element("span", "soft", purpose), ...commandParts(purpose, words));
