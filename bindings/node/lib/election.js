// Leader election. The leader is the holder of an ordinary lock.
'use strict';
const { performance } = require('node:perf_hooks');
const { PawlError, StaleTokenError, describeLock } = require('./errors.js');

const MIN_BACKOFF_MS = 100;
const MAX_BACKOFF_MS = 5000;
const MAX_STALE_SEALS = 3;
const TRANSIENT = /^PAWL_E(BUSY|TIMEOUT|LOST|UNREACHABLE|OVERLOAD|INTERNAL)$/;

// Tells whether another campaign can succeed after one has failed before its callback.
function canHeal(error, staleSeals) {
  // A tie ends with the next token. That does not help if the fence is far ahead.
  if (error instanceof StaleTokenError) return staleSeals < MAX_STALE_SEALS;
  if (error instanceof PawlError) return TRANSIENT.test(error.code);

  // A store has failed, in its driver or through a bug. The TypeError of fetch() has a cause.
  return !(error instanceof ReferenceError || (error instanceof TypeError && !error.cause));
}

// newAcquisition() returns an Acquisition of client.js.
async function lead(newAcquisition, signal, callback) {
  let failure;
  let staleSeals = 0;
  for (let backoff = MIN_BACKOFF_MS; ; backoff = Math.min(2 * backoff, MAX_BACKOFF_MS)) {
    const campaign = newAcquisition();
    const resign = () => campaign.target.abort(signal.reason);
    let electedAt = null;

    try {
      return await campaign.run((lock) => {
        electedAt = performance.now();
        staleSeals = 0;
        signal?.throwIfAborted();
        signal?.addEventListener('abort', resign);
        return callback(lock);
      });
    } catch (error) {
      if (error?.name === 'AbortError' && error.cause === signal?.reason) signal?.throwIfAborted();
      if (error instanceof StaleTokenError && !campaign.target.loss) staleSeals++;
      const retries = campaign.target.loss || (electedAt === null && canHeal(error, staleSeals));
      if (!retries) throw error;
      failure = error;
    } finally {
      signal?.removeEventListener('abort', resign);
    }

    const { target } = campaign;
    const wasStable = electedAt !== null && performance.now() - electedAt > MAX_BACKOFF_MS;
    if (wasStable) backoff = MIN_BACKOFF_MS;
    const delay = Math.round(Math.min(backoff * (1 + Math.random() / 2), MAX_BACKOFF_MS));
    target.channel.checkActive(signal);

    // The loss itself has been logged.
    const cause = failure === target.loss ? '' : ` after ${failure}`;
    const text = `campaigning again in ${delay} ms${cause}`;
    target.report('warning', `${describeLock(target.name)}: ${text}`);
    await target.channel.sleep(delay, signal);
  }
}

async function* watchLeader(channel, name, getLeader, { interval = 1000, signal }) {
  let last;
  let failing = false;
  for (channel.checkActive(signal); ; await channel.sleep(interval, signal)) {
    let leader;
    try {
      leader = await getLeader();
    } catch (error) {
      if (!TRANSIENT.test(error?.code)) throw error;
      if (!failing) channel.report('degraded', name, undefined, error.message);
      failing = true;
      continue;
    }

    if (failing) channel.reportProblem('recovered', name);
    failing = false;

    // Not every backend shows the token.
    const { token, host, pid, label } = leader ?? {};
    const identity = JSON.stringify(leader && [token, host, pid, label]);
    if (identity !== last) yield leader;
    last = identity;
  }
}

module.exports = { lead, watchLeader };
