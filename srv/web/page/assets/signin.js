// Signs in with a link, at the OpenID Connect provider or with root's token, and signs out.

import { read, request, session, storedToken, storeToken } from './api.js';
import { el, empty, fill, heading, notice } from './dom.js';

const byId = id => document.getElementById(id);

/** How one can sign in on this node. */
let ways = {};
/** What the user should know about the last sign-in or sign-out. */
let problem = null;

/** Tells whether the address is a link of `dcctl web login`. */
export function isLink() {
  return location.hash.startsWith('#/signin?');
}

/** Signs in with what the address has, if anything, and takes that out of the address and the history. */
async function arrive() {
  const answer = new URLSearchParams(location.search);
  if (isLink()) {
    const code = new URLSearchParams(location.hash.split('?')[1]).get('code') ?? '';
    history.replaceState(null, '', location.pathname + '#/');
    storeToken((await request('signin/link', { form: { code } })).token);
  } else if (answer.has('state')) {
    await returnFromProvider(answer);
  }
}

const page = location.origin + location.pathname;

async function goToProvider() {
  const { url, state, verifier } = await request('signin/provider', { form: { page } });
  sessionStorage.setItem('flow', JSON.stringify({ state, verifier, view: location.hash }));
  location.assign(url);
}

async function returnFromProvider(answer) {
  const flow = JSON.parse(sessionStorage.getItem('flow'));
  sessionStorage.removeItem('flow');
  history.replaceState(null, '', location.pathname + (flow?.view || '#/'));
  if (flow?.state !== answer.get('state')) throw new Error('This tab has not begun that sign-in. Try again.');
  if (!answer.has('code')) {
    throw new Error(`The provider has not signed you in: ${answer.get('error_description') ?? answer.get('error')}`);
  }
  const form = { page, code: answer.get('code'), verifier: flow.verifier };
  storeToken((await request('signin/code', { form })).token);
}

async function readSession() {
  if (storedToken()) {
    try {
      return await read('session', {});
    } catch (error) {
      if (error.kind !== 'refused') throw error;
      endSession();
    }
  }
  return ways.required ? null : read('session', {});
}

/** Forgets a token that the node refuses. */
export function endSession() {
  storeToken(null);
  problem ??= 'You have been signed out: the session has ended, or the node has another token.';
}

/** Finds out who the caller is. It returns false if the node shows nothing to that caller, or throws a Failure. */
export async function identify() {
  let known = null;
  try {
    await arrive().catch(error => problem = error.message);
    ways = await request('signin');
    known = await readSession();
    return known !== null;
  } finally {
    Object.assign(session, { root: false, user: '', uid: null, admin: false }, known);
    const name = session.user || (session.root && 'root');
    fill(byId('who'), name || 'Not signed in');
    fill(byId('sign'), name ? 'Sign out' : 'Sign in').hidden = !ways.token && !ways.link;
    fill(byId('sign-problem'), problem && notice('bad', problem));
    problem = null;
    fill(byId('provider'), ways.provider && `Sign in at ${new URL(ways.provider).host}`).hidden = !ways.provider;
    byId('by-link').hidden = !ways.link;
    byId('by-token').hidden = byId('submit').hidden = !ways.token;
  }
}

/** The only view of a caller who must sign in. */
export function signInView() {
  const button = el('button.primary', { type: 'button' }, 'Sign in');
  button.addEventListener('click', () => byId('dialog').showModal());
  const offer = ways.token || ways.link ? button : 'Use the page of a full member.';
  return [heading('Sign in'),
    el('section.card', notice('info', 'This node shows the cluster only to users who have signed in.'), empty(offer))];
}

function refuse(error) {
  fill(byId('refused'), error.message).hidden = false;
}

async function useToken() {
  const token = byId('token').value.trim();
  if (!/^[!-~]+$/.test(token)) throw new Error('The token is wrong'); // it would not fit into a header
  await read('session', {}, null, token);
  storeToken(token);
  byId('dialog').close();
}

async function signOut() {
  const token = storedToken();
  storeToken(null);
  if (!session.user) return;
  await request('signout', { form: {}, token }).catch(error =>
    problem = `This tab has forgotten its session, but the node could not end it. ${error.message}`);
}

/** Makes the buttons work. leave is called before the caller changes, and restart afterwards. */
export function handleSignIn(leave, restart) {
  byId('sign').addEventListener('click', () => {
    if (!session.root && !session.user) return byId('dialog').showModal();
    leave();
    signOut().then(restart);
  });
  byId('sign-in').addEventListener('submit', event => {
    event.preventDefault();
    useToken().then(restart, refuse);
  });
  byId('provider').addEventListener('click', () => goToProvider().catch(refuse));
  byId('cancel').addEventListener('click', () => byId('dialog').close());
  byId('dialog').addEventListener('close', () => {
    byId('token').value = '';
    byId('refused').hidden = true;
  });
}
