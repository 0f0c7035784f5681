// testing.d.ts documents the API.
'use strict';
const { channelOf } = require('./client.js');
const { aboutLock } = require('./errors.js');
const native = require('./native.js');
const validate = require('./validate.js');

// The values of pawl_fault.
const Fault = { LOSS: 1, OUTAGE: 2, RECOVERY: 3 };

exports.lose = function lose(client, name) {
  validate.text(name, 'the lock name');
  const channel = channelOf(client);
  try {
    native.simulate(channel, Fault.LOSS, name);
  } catch (error) {
    throw aboutLock(error, name);
  }

  // The test should not have to wait for the event.
  for (const target of channel.holders(name)) target.markLost(target.explain());
};

exports.setReachable = function setReachable(client, reachable) {
  validate.flag(reachable, 'reachable');
  native.simulate(channelOf(client), reachable ? Fault.RECOVERY : Fault.OUTAGE);
};
