// Stands in for the addon in a bundle that cannot contain it.
'use strict';

throw new Error(
  "pawl-lock has a native addon, so a bundler must treat it as external. Use esbuild's " +
    "--external:pawl-lock, webpack's externals: { 'pawl-lock': 'commonjs pawl-lock' }, or " +
    "serverExternalPackages: ['pawl-lock'] in Next.js. Bun embeds the addon with --target=bun",
);
