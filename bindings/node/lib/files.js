// Fences the files of a directory.
'use strict';
const { isAbsolute } = require('node:path');
const { fileURLToPath } = require('node:url');
const { isUint8Array } = require('node:util').types;
const { InvalidArgumentError, aboutLock } = require('./errors.js');
const { requireAwait } = require('./fence.js');
const { grantsOf, sealIdOf } = require('./grant.js');
const native = require('./native.js');
const validate = require('./validate.js');

const SEAL_OPTIONS = { timeout: validate.duration, writer: validate.text };
const REPLACE_OPTIONS = { ...SEAL_OPTIONS, singleUse: validate.flag };
const MAX_THREADS = 16;
const BLOCK_SIZE = 256 * 1024;

// Another thread uses the path, possibly after a chdir. path.resolve would misread `link/..`.
function absolute(path, description) {
  if (path instanceof URL) return fileURLToPath(path);
  validate.text(path, description);
  return path === '' || isAbsolute(path) ? path : `${process.cwd()}/${path}`;
}

// Each native call occupies a thread, so further calls wait here.
let threads = 0;
const waiting = [];

async function job([name], start) {
  if (threads < MAX_THREADS) threads++;
  else await new Promise((resolve) => waiting.push(resolve));

  try {
    await start();
  } catch (error) {
    throw aboutLock(error, name);
  } finally {
    if (waiting.length > 0) waiting.shift()();
    else threads--;
  }
}

function directoryStore(directory, options = {}) {
  validate.options(options, SEAL_OPTIONS);
  const { timeout, writer } = options;
  const path = absolute(directory, 'the directory');

  async function seal(lock) {
    for (const grant of grantsOf(lock)) {
      const sealId = sealIdOf(lock);
      await job(grant, () => native.sealDirectory({}, path, ...grant, timeout, writer, sealId));
    }
  }
  return { seal: (lock) => requireAwait(seal(lock)) };
}

// `for await` destroys a stream that it leaves early, but cannot end an iterator without `return`.
// A retry would read only its rest.
const unfinished = new WeakSet();

async function* chunksOf(stream) {
  const iterator = stream[Symbol.asyncIterator]();
  if (unfinished.has(iterator)) {
    throw new InvalidArgumentError(
      'an earlier call has read a part of this stream, so the file would be incomplete; open the ' +
        'stream again for each attempt, or pass bytes',
    );
  }

  unfinished.add(iterator);
  yield* { [Symbol.asyncIterator]: () => iterator };
  unfinished.delete(iterator);
}

// Yields the content in blocks, because a thread for each small chunk would be slow. Only the last
// block is shorter than BLOCK_SIZE. Each block is valid until the next one.
async function* blocksOf(content) {
  const block = Buffer.allocUnsafe(BLOCK_SIZE);
  let length = 0;
  let hasContent = isUint8Array(content);

  for await (const chunk of isUint8Array(content) ? [content] : chunksOf(content)) {
    const bytes = typeof chunk === 'string' ? Buffer.from(chunk) : chunk;
    if (!isUint8Array(bytes)) throw new TypeError('the stream must yield bytes or strings');
    hasContent ||= bytes.length > 0;

    for (let offset = 0; offset < bytes.length; ) {
      const part = bytes.subarray(offset, offset + BLOCK_SIZE - length);
      block.set(part, length);
      offset += part.length;
      length = (length + part.length) % BLOCK_SIZE;
      if (length === 0) yield block;
    }
  }

  if (!hasContent) {
    throw new InvalidArgumentError(
      'the stream yields no bytes, perhaps because it has been read; open it again, and for an ' +
        'empty file, pass Buffer.alloc(0)',
    );
  }
  yield block.subarray(0, length);
}

async function fencedReplace(lock, content, path, options = {}) {
  validate.content(content, 'the content');
  validate.options(options, REPLACE_OPTIONS);
  const [grant, ...others] = grantsOf(lock);
  if (others.length > 0) {
    throw new InvalidArgumentError('one lock name protects a file; pass one of `lock.grants`');
  }

  const { timeout, writer, singleUse } = options;
  const settings = [absolute(path, 'the path'), ...grant, timeout, writer, singleUse];
  const draft = {};
  let isFirst = true;
  try {
    // Nothing is awaited before this loop, or an early error of the stream would have no listener.
    for await (const block of blocksOf(content)) {
      const isLast = block.length < BLOCK_SIZE;
      await job(grant, () => native.writeDraft(draft, ...settings, block, isFirst, isLast));
      isFirst = false;
    }
  } catch (error) {
    await job(grant, () => native.discardDraft(draft));
    throw error;
  }
}

module.exports = { directoryStore, fencedReplace };
