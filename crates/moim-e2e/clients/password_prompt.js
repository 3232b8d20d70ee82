// Answers Chromium's password prompts, which WebDriver cannot reach. It prints the scheme and the realm of each.
//
//   node password_prompt.js DEBUGGER_ADDRESS NAME:PASSWORD…

const WebSocket = require("ws");

/** @type {string[]} */
const [address, ...logins] = process.argv.slice(2);

async function main() {
  /** @type {{ type: string, webSocketDebuggerUrl: string }[]} */
  const targets = await (await fetch(`http://${address.replace("localhost", "127.0.0.1")}/json`)).json();
  const socket = new WebSocket(targets.find((it) => it.type === "page")?.webSocketDebuggerUrl);
  let lastId = 0;
  /** @type {(method: string, params: object) => void} */
  const send = (method, params) => socket.send(JSON.stringify({ id: ++lastId, method, params }));
  // Only the page's own prompts are answered. Its other requests must work with the password that the browser keeps.
  socket.on("open", () => send("Fetch.enable", { handleAuthRequests: true, patterns: [{ resourceType: "Document" }] }));
  socket.on("message", (/** @type {Buffer} */ message) => {
    const { id, method, params } = JSON.parse(String(message));
    if (id === 1) console.log("ready");
    if (method === "Fetch.requestPaused") send("Fetch.continueRequest", { requestId: params.requestId });
    if (method !== "Fetch.authRequired") return;
    console.log(`${params.authChallenge.scheme} ${params.authChallenge.realm}`);
    const [username, password] = logins.shift()?.split(":") ?? [];
    const response = username ? "ProvideCredentials" : "CancelAuth";
    send("Fetch.continueWithAuth", { requestId: params.requestId, authChallengeResponse: { response, username, password } });
  });
}

main();
