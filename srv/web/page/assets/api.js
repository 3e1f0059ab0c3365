// Requests to the node. The token stays in sessionStorage: a cookie would also go to every other port of the host.

/** What the node said about itself and the caller. */
export const session = { nodes: 0, root: false, user: '', uid: null, admin: false };

export class Failure extends Error {
  /** kind is that of the daemon's error, or "refused" for a matter of the token, or "unreachable". */
  constructor(message, kind) {
    super(message.charAt(0).toUpperCase() + message.slice(1));
    this.kind = kind;
  }
}

export function storedToken() {
  return sessionStorage.getItem('token');
}

export function storeToken(token) {
  if (token) sessionStorage.setItem('token', token);
  else sessionStorage.removeItem('token');
}

/** Encodes the parameters that have a value. */
export function encode(params) {
  const given = Object.entries(params).filter(([, value]) => (value ?? '') !== '');
  return given.length ? '?' + new URLSearchParams(given) : '';
}

/** Returns the JSON of a path, or throws a Failure. With a form, which is an object of strings, it posts that. */
export async function request(path, { form, signal, token = storedToken() } = {}) {
  const headers = token ? { Authorization: 'Bearer ' + token } : {};
  const signals = [AbortSignal.timeout(70_000), ...(signal ? [signal] : [])];
  const post = form && { method: 'POST', body: new URLSearchParams(form) };
  let response, text;
  try {
    response = await fetch(path, { headers, signal: AbortSignal.any(signals), ...post });
    text = await response.text();
  } catch {
    throw new Failure('This node does not answer. Every node that runs with --web has the same page.', 'unreachable');
  }
  if (!response.ok) {
    const kind = [401, 403].includes(response.status) ? 'refused' : 'unreachable';
    throw new Failure(text.trim().slice(0, 300) || `HTTP status ${response.status}`, kind);
  }
  return JSON.parse(text);
}

/** Returns the data of /ui/NAME, or throws a Failure. */
export async function read(name, params, signal, token) {
  const answer = await request('ui/' + name + encode(params), { signal, token });
  if (answer.error) throw new Failure(answer.error, answer.kind);
  return answer.data;
}

/** Makes a PromQL string literal. JSON's escapes are a subset of PromQL's. */
export function quote(text) {
  return JSON.stringify(String(text));
}
