// An OpenID Connect provider on loopback with the public client "dc", and "web" and "tv", which have a secret and one
// flow each. Any name signs in with any password, and is the subject. The arguments are the addresses of the pages.
// It prints its issuer, and ends when its input does.

import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { createServer } from 'node:http';
import Provider from '/usr/local/lib/node_modules/oidc-provider/lib/index.js';

console.info = console.warn; // its notices
const server = createServer();
await new Promise(listening => server.listen(0, '127.0.0.1', listening));
const issuer = `http://127.0.0.1:${server.address().port}`;
const provider = new Provider(issuer, {
  clients: [{
    client_id: 'dc',
    token_endpoint_auth_method: 'none',
    grant_types: ['authorization_code', 'urn:ietf:params:oauth:grant-type:device_code'],
    redirect_uris: process.argv.slice(2),
  }, {
    client_id: 'web',
    client_secret: 'web+secret',
    token_endpoint_auth_method: 'client_secret_post',
    redirect_uris: process.argv.slice(2),
  }, {
    client_id: 'tv',
    client_secret: 'tv+secret',
    token_endpoint_auth_method: 'client_secret_post',
    grant_types: ['urn:ietf:params:oauth:grant-type:device_code'],
    response_types: [],
    redirect_uris: [],
  }],
  features: { deviceFlow: { enabled: true } },
  pkce: { required: () => true },
  cookies: { keys: [randomUUID()] },
  jwks: { keys: [generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({ format: 'jwk' })] },
});
provider.use(async (ctx, next) => { // its forms would load a font from the internet
  await next();
  if (typeof ctx.body === 'string') ctx.body = ctx.body.replace(/@import url\([^)]*\);/g, '');
});
server.on('request', provider.callback());
console.log(issuer);
process.stdin.on('end', () => process.exit()).resume();
