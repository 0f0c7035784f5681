// Presents libpawl's metrics as objects that a prom-client registry accepts.
'use strict';
const native = require('./native.js');

function samplesOf(family) {
  const sample = new RegExp(`^(${family}(?:_bucket|_sum|_count)?)(?:\\{(.*)\\})? (\\S+)$`, 'gm');
  return Array.from(native.metrics().matchAll(sample), ([, metricName, pairs = '', value]) => {
    const labels = {};
    for (const [, key, text] of pairs.matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)) {
      labels[key] = text.replace(/\\(.)/g, (_, escaped) => (escaped === 'n' ? '\n' : escaped));
    }
    return { metricName, labels, value: Number(value) };
  });
}

function registerMetrics(registry) {
  const families = native.metrics().matchAll(/^# HELP (\S+) (.*)\n# TYPE \1 (\w+)$/gm);
  for (const [, name, help, type] of families) {
    const aggregator = name === 'pawl_renewal_lag_seconds' ? 'max' : 'sum'; // across a cluster
    registry.registerMetric({
      name,
      type,
      reset() {}, // the counters belong to the process
      async get() {
        // For OpenMetrics, the registry changes this.name.
        return { name: this.name, help, type, aggregator, values: samplesOf(name) };
      },
    });
  }
}

module.exports = { registerMetrics };
