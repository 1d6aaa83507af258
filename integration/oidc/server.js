// An OpenID Connect provider on loopback: server.js PORT DIRECTORY
//
// It serves HTTP on PORT, and HTTPS with DIRECTORY/server.pem on PORT + 1. Each start generates a
// new signing key. A client's secret is its name followed by "-secret", except that carol signs
// assertions with the key that this program writes to DIRECTORY/carol.pem.
import { generateKeyPairSync } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import http from 'node:http';
import https from 'node:https';
import Provider from 'oidc-provider';

const port = Number(process.argv[2]);
const directory = process.argv[3];
const carol = generateKeyPairSync('ec', { namedCurve: 'P-256' });
writeFileSync(`${directory}/carol.pem`, carol.privateKey.export({ type: 'pkcs8', format: 'pem' }));
const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 });
const client = (name, login = { client_secret: `${name}-secret` }) => ({
  client_id: name,
  grant_types: ['client_credentials'],
  redirect_uris: [],
  response_types: [],
  ...login,
});

const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [
    ...['kafka', 'alice', 'bob', 'billing', 'brief'].map((name) => client(name)),
    client('carol', {
      token_endpoint_auth_method: 'private_key_jwt',
      jwks: { keys: [carol.publicKey.export({ format: 'jwk' })] },
    }),
  ],
  jwks: { keys: [privateKey.export({ format: 'jwk' })] },
  ttl: { ClientCredentials: (_, __, { clientId }) => (clientId === 'brief' ? 3 : 600) },
  features: {
    clientCredentials: { enabled: true },
    devInteractions: { enabled: false },
    resourceIndicators: {
      enabled: true,
      defaultResource: () => 'urn:kafka',
      getResourceServerInfo: (_, __, { clientId }) => ({
        audience: clientId === 'billing' ? 'billing' : 'kafka',
        scope: 'read write',
        accessTokenFormat: 'jwt',
      }),
    },
  },
});
provider.on('grant.success', ({ oidc }) => console.log(`issued a token to ${oidc.client.clientId}`));

const pem = readFileSync(`${directory}/server.pem`);
https.createServer({ key: pem, cert: pem }, provider.callback()).listen(port + 1, '127.0.0.1', () => {
  http.createServer(provider.callback()).listen(port, '127.0.0.1');
});
