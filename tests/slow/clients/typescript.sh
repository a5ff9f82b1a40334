#!/bin/sh
# The clients that five common generators make from /openapi.json compile with a strict TypeScript.
# Installs the generators with npm into a temporary folder.
title="generated TypeScript clients"
. "$(dirname "$0")/../../support/script.sh"

prepare
start_varved
curl -sf -o "$work/openapi.json" "http://$address/openapi.json" || fail "no description"
stop_varved

cd "$work" || fail "no folder to work in"
echo '{}' >package.json
npm install --silent --ignore-scripts orval@8 oazapfts@7 @oazapfts/runtime@1 \
    openapi-typescript@7 @hey-api/openapi-ts@0.99 swagger-typescript-api@13 ||
    fail "the generators cannot be installed"
# The generators depend on older versions of TypeScript, so the compiler is installed separately.
npm install --silent --ignore-scripts --prefix compiler typescript@7 ||
    fail "TypeScript cannot be installed"
PATH=$PWD/compiler/node_modules/.bin:$PWD/node_modules/.bin:$PATH
mkdir clients
# By default, orval passes an object to fetch unserialized if a body has several media types.
cat >orval.config.mjs <<'EOF'
const output = {
  target: "clients/orval.ts",
  client: "fetch",
  override: { splitByContentType: true },
};
export default { varve: { input: "openapi.json", output } };
EOF
{
    orval --config orval.config.mjs &&
        oazapfts openapi.json clients/oazapfts.ts &&
        openapi-typescript openapi.json --output clients/types.ts &&
        openapi-ts --input ./openapi.json --output clients/hey --client @hey-api/client-fetch &&
        swagger-typescript-api generate --path openapi.json --output clients --name api.ts
} >generators.log 2>&1 || fail "a generator: $(tail generators.log)"
tsc --noEmit --strict --skipLibCheck --target es2022 --module esnext --moduleResolution bundler \
    clients/*.ts clients/hey/*.ts || fail "a client does not compile"
cd "$root" || exit
shown "orval, oazapfts, openapi-typescript, Hey API and swagger-typescript-api"
