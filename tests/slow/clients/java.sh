#!/bin/sh
# A Java client that OpenAPI Generator makes from /openapi.json compiles, and works before and after
# a crash, which takes the revisions beyond 32 bits. It is made by the commands of "Generate a
# client" in api/guides/languages.md. Installs the generator with npm into a temporary folder.
title="generated Java client"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

# shellcheck disable=SC2046 # a name or nothing
install_packages curl jq $(command -v javac >/dev/null || echo default-jdk-headless) \
    $(command -v npm >/dev/null || echo npm) || fail "tools are missing"
prepare
cd "$work" || fail "no folder to work in"

# Later versions of this package have no jar, but download it from Maven's repository.
echo '{}' >package.json
npm install --silent --ignore-scripts @openapitools/openapi-generator-cli@1.0.18-5.0.0-beta2 ||
    fail "the generator cannot be installed"
jar=$work/node_modules/@openapitools/openapi-generator-cli/bin/openapi-generator.jar
mkdir bin
cat >bin/openapi-generator <<END
#!/bin/sh
exec java --add-opens java.base/java.util=ALL-UNNAMED -jar "$jar" "\$@" -p openApiNullable=false
END
chmod +x bin/openapi-generator

start_varved
sed -n '/^## Generate a client/,$p' "$root/api/guides/languages.md" |
    sed -n '/```sh/,/```$/{/```/!p}' | sed "s/127.0.0.1:7070/$address/" >generate.sh
PATH=$work/bin:$PATH sh -e generate.sh >generate.log 2>&1 || fail "$(tail generate.log)"
mv varve-client.*/client . || fail "no client was generated"

# The generator's jar has all libraries that the client needs, except a module for nullable members.
# With openApiNullable=false the client does not use that module, but still registers it.
sed -i '/JsonNullableModule\|registerModule(jnm)/d' \
    client/src/main/java/org/openapitools/client/ApiClient.java
find client/src/main -name '*.java' >sources
javac -nowarn -cp "$jar" -d classes @sources "$root/tests/slow/clients/UseClient.java" ||
    fail "the client does not compile"

before=$(java -cp "$jar:classes" UseClient "$port") || fail "before the crash"
kill_varved
start_varved
after=$(java -cp "$jar:classes" UseClient "$port") || fail "after the crash"
[ "$after" -gt $((1 << 32)) ] || fail "the revision $after has only 32 bits"
stop_varved
cd "$root" || exit
shown "put, get, compare-and-set, batch, range and watch at the revisions $before and $after"
