// A proxy in this process terminates TLS, so Node's OpenSSL and libpawl's are active together.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import net from 'node:net';
import { pipeline } from 'node:stream';
import { test } from 'node:test';
import tls from 'node:tls';
import { isFree, open, run, runProgram, unique, urls } from './helpers.js';

for (const name of ['server', 'other']) {
  const args = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=${name}
    -addext subjectAltName=IP:127.0.0.1 -keyout ${name}.key -out ${name}.crt`;
  await run('openssl', args.split(/\s+/));
}

async function startProxy(t, backend, port) {
  const options = {
    key: readFileSync('server.key'),
    cert: readFileSync('server.crt'),
    ALPNProtocols: ['h2', 'postgresql'],
  };
  const secure = tls.createServer(options, (socket) => {
    pipeline(socket, net.connect(port, '127.0.0.1'), socket, () => {});
  });

  const listener = net.createServer(async (socket) => {
    if (backend === 'postgresql') {
      await once(socket, 'data'); // SSLRequest
      socket.write('S');
    }
    secure.emit('connection', socket);
  });
  await once(listener.listen(0, '127.0.0.1'), 'listening');
  t.after(() => listener.close());
  return listener.address().port;
}

for (const backend of ['redis', 'etcd', 'postgresql']) {
  test(`${backend}: TLS works and checks the certificate`, async (t) => {
    const url = new URL(urls[backend]);
    url.port = await startProxy(t, backend, url.port);
    if (backend === 'postgresql') {
      url.search = 'gssencmode=disable&sslmode=verify-full&sslrootcert=';
    } else {
      url.protocol = `${backend}s`;
      url.search = 'cacert=';
    }

    assert.ok(await isFree(open(t, `${url}server.crt`), unique()));
    await assert.rejects(open(t, `${url}other.crt`).connect(), /certificate/);

    // With LD_PRELOAD, the addon uses the libraries that Node.js exports.
    const code = `new (require('pawl-lock').Client)('${url}server.crt').acquire('${unique()}')`;
    await runProgram(code, { LD_PRELOAD: 'libm.so.6' });
  });
}
