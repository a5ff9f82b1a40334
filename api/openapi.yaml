openapi: 3.1.0
info:
  title: varve
  version: 0.2.0
  summary: An ordered, durable key-value store.
  license:
    name: Apache-2.0
    identifier: Apache-2.0
  description: |
    A key is 1 to 4,096 arbitrary bytes, ordered byte by byte; a value is 0 bytes to 16 MiB.

    **Revisions.** Every commit has a revision, a number that only grows; all writes of a batch share
    one. The revision of a key is that of the commit that wrote it. 0 always means that there is no
    such key. Revisions jump by billions after a crash, and by far more in a store that was restored
    from a backup, so that no revision that a client knows is used again for other content.

    **Responses.** Every response of a handler has an `X-Request-Id`: that of the request, if it is
    1 to 128 printable characters, or a new one. HEAD works wherever GET does and returns the same
    header fields. Only `Content-Length` is left out where it is known only once the body is made:
    for counts, streams, and text (`encoding=utf8`) over 10 KB. The connection closes then. No response is
    a redirect. All have `X-Content-Type-Options: nosniff`, so that no browser runs a value.

    **Errors.** Every error of a handler is a problem document (RFC 9457) with a stable `code`. A
    method that a path does not support is a 405 (`method_not_allowed`) with `Allow`, an unknown
    path a 404 (`no_such_path`). Unknown and repeated query parameters are a 400 that names them;
    only under `/raw/` are unknown ones ignored, whatever the method.
    Errors keep the connection open, except 413, 414, 431, `bad_framing`, `too_many_connections` and
    `draining`, and requests that are refused before their body has arrived. The rest of such a
    body is received and dropped for up to a minute, so that the client can read the response.

    **Header fields.** A field that asks for something that varved does not support is refused
    instead of ignored if the result would be wrong:

    | field | effect |
    |---|---|
    | `If-Match`, `If-None-Match` | supported for single keys and the map of slots, `If-None-Match` also for pages. Elsewhere a 400 (`unsupported_header`), except `If-None-Match` on reads, which is ignored |
    | `If-Unmodified-Since`, `If` | 400 on writes, because conditions compare revisions, not times: use `If-Match` |
    | `If-Modified-Since`, `If-Range`, `Range` | ignored on reads: the response is complete. Only `/raw/` has byte ranges |
    | `Content-Range`, `Range`, `Upload-Offset`, `Upload-Complete` | 400 on writes: a value is always written as a whole |
    | `Content-Encoding` | 415 (`unsupported_encoding`), except `identity`, `none` and `utf-8` |
    | `Accept` | the highest `q` wins, then a named type before a wildcard; 406 if no form of the response is acceptable |
    | `Content-Type` | a `charset` of JSON other than UTF-8 is a 415 |
    | `Content-MD5`, `Content-Digest`, `Repr-Digest`, `Digest` | the body is verified by MD5, SHA-256 and SHA-512; a mismatch is a 400 (`digest_mismatch`) |
    | `Expect` | 417 (`expectation_failed`), except `100-continue` |
    | `X-HTTP-Method-Override`, `X-HTTP-Method`, `X-Method-Override` | 400 if it names another method |
    | `X-Amz-Copy-Source` | 400: values are not copied |
    | `Accept-Encoding`, `Prefer`, `TE`, `Upgrade`, `Trailer`, `Cache-Control` and all others | ignored |

    **Several groups.** In a sharded store (`/cluster/slots`) a key belongs to the slot CRC16/XMODEM
    modulo 16,384, as in Redis Cluster. If there are bytes between its first `{` and the next `}`, only
    this tag is hashed. A node forwards a request for another group's slot, and `X-Varve-Group` names
    the group that has responded. It merges a range or a count from all groups, and sends a range
    deletion to all. If a group that is needed does not serve, the response is a 503
    (`group_unavailable`), never a part. With `X-Varve-Forward: no` a node serves only its own group:
    another slot is a 421 (`wrong_group`), and a range must lie within one tag (`needs_group`). That
    always holds for `/changes`, and for a range with `wait` or in a batch. The keys of a batch must
    have one slot (`cross_slot`). A request with `group` concerns all slots of that group instead. A
    write to a slot that is being moved waits up to `cluster_timeout`, and then gets a 503
    (`slot_moving`). During a move, a range can be deleted only within a tag whose slot stays.
    Revisions and positions belong to one group. When its slots change, earlier positions get a 410.

    **Web pages.** A request from a web page of another origin (`Origin`, `Sec-Fetch-Site`) is a 403
    (`foreign_origin`) unless the setting `cors_origins` lists that origin. For listed origins varved
    handles preflight requests and sends the CORS header fields. A request for an unknown host is a
    421 (`unknown_host`). Without tokens the known hosts are localhost, loopback addresses and those
    in the setting `server_names`; clients that are not browsers may also use names without a dot.
    A node of a cluster also knows the host in its `peer_url`.
    `/health` and `/ui` also accept any address. A link on any site may open `/ui` as a whole page.
    Images and links send no `Origin`, so for GET and HEAD under `/raw/` the origin in `Referer` counts.

    **The HTTP layer.** Requests that are refused before they reach a handler get at most a short
    text, without a media type and without `X-Request-Id`, and the connection closes:

    | status | reason |
    |---|---|
    | 400 | a malformed request line, header field, Content-Length or chunk; with libmicrohttpd 1.0 also a chunk with an extension |
    | 413 | a Content-Length or chunk size beyond 64 bits |
    | 414 | a request line that fills the memory of the connection, about 19 KiB |
    | 431 | a header that, with the request line, fills the memory of the connection |
    | 505 | a version of HTTP other than 1.0 and 1.x |

    Request target and header share that memory. Together, with 64 bytes more per field, they fit up
    to 18 KiB, even if each is below its own limit (15 and 16 KiB). The connection of a larger
    request may also close without a response.

    The connection of a client that sends too slowly closes without a response. A response over 64
    KiB that is read too slowly is cut off, and sooner while other requests wait for its memory.

    A request that needs more memory than its token can have at the moment, or a stream beyond
    `max_streams`, waits in line. After `request_timeout` it gets a 503 (`busy`) that names the
    limit. Bodies and responses up to 64 KiB never wait.

    **Access.** With tokens, every request except those for `/health` and `/ui` needs a token
    (RFC 6750), even if it is malformed or its path unknown. Tokens have scopes:
    `read` for gets, scans, `/stats` and `/metrics`, `write` for PUT, DELETE and batches that write,
    `admin` for `/admin`. A batch that gets keys, or only checks them, needs `read`. `/token`,
    `/version` and `/openapi.json` accept any valid token. No token without `write` changes a key.
    Without tokens, everyone has access. A token is also taken as the password of
    `Authorization: Basic`, with any user. Under `/raw/` a 401 offers Basic, unless `User-Agent` begins
    with `Mozilla/`. A GET or HEAD may have its token in the query, as `access_token`, if that token's
    only scope is `read`. Responses to requests with a token are `Cache-Control: private`, or
    `no-store`.

    The token file may open one prefix to GET and HEAD without a token. Their `Host` must be an
    address or a known host. Whatever else is asked without a token is a 401.

    The scope `backup` is for `varve backup to`. It allows `/changes` and `/offsite`, and to make, read
    and remove backups whose names begin with `offsite-`. So it can read all data.

    The scope `peer` is for the nodes of a cluster. It allows `/cluster`, checkpoints, changes of the
    map of slots, and the reads of a move.

    A token may be limited to a prefix. Each key of a request, and each range as a whole, must then
    lie inside it, also with a cursor. Anything else is a 403 (`insufficient_scope`), and so are
    `/stats`, `/metrics` and `/admin`. A batch is refused as a whole.
servers:
  - url: http://127.0.0.1:7070
    description: Where varved listens by default.
security:
  - token: []
  - password: []
  - query: []
tags:
  - name: keys
    description: Single keys, and their values.
  - name: raw
    description: The same keys, for programs that speak plain HTTP; api/guides/recipes.md has their settings.
  - name: ranges
    description: Keys in their order.
  - name: batches
    description: Several operations in one commit.
  - name: changes
    description: Commits, as they happen.
  - name: service
    description: What runs, how it is, and what it has counted.
  - name: admin
    description: Maintenance.
  - name: tokens
    description: Tokens that the server manages. A change reaches all nodes and all groups.
  - name: cluster
    description: What only the nodes of a cluster serve.
paths:
  /kv/{key}:
    parameters:
      - name: key
        in: path
        required: true
        description: |
          1 to 4,096 bytes: everything behind `/kv/` up to the `?`, percent-decoded exactly once. `/`,
          `//`, `.`, `..` and `+` are literal bytes, and `%00` and `%2F` are legal. Two names are
          reserved for some methods, see `/kv/range` and `/kv/batch`.
        schema: {type: string, minLength: 1}
        example: user/1
    get:
      tags: [keys]
      operationId: getKey
      summary: Read a key
      description: |
        In JSON by default, also for `Accept: */*`; as bytes for `Accept: application/octet-stream`
        or `?raw`. `Range` is ignored.
      parameters: &getParameters
        - $ref: '#/components/parameters/raw'
        - $ref: '#/components/parameters/consistency'
        - $ref: '#/components/parameters/encoding'
        - $ref: '#/components/parameters/waitOfRead'
        - $ref: '#/components/parameters/ifMatchOfGet'
        - $ref: '#/components/parameters/ifNoneMatchOfGet'
        - $ref: '#/components/parameters/group'
        - $ref: '#/components/parameters/requestId'
      responses: &getResponses
        '200':
          description: The key's value, in JSON or as it is.
          headers:
            ETag: {$ref: '#/components/headers/ETag'}
            X-Varve-Revision: {$ref: '#/components/headers/Revision'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
            Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
            Vary: {$ref: '#/components/headers/Vary'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Item'}
              examples:
                base64:
                  value: {key: user/1, value: QWRh, encoding: base64, revision: 42,
                          modified_at_ms: 1767225600123}
                text:
                  summary: With encoding=utf8
                  value: {key: user/1, value: Ada, encoding: utf8, revision: 42,
                          modified_at_ms: 1767225600123}
                binary key:
                  summary: A key that is no text, which expires
                  value:
                    key64: AP8
                    value: ''
                    encoding: base64
                    revision: 43
                    modified_at_ms: 1767225600123
                    expires_at: 1893456000
            application/octet-stream:
              schema: {type: string, format: binary}
              example: Ada
        '304': {$ref: '#/components/responses/NotModified'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '406': {$ref: '#/components/responses/NotAcceptable'}
        '412': {$ref: '#/components/responses/PreconditionFailed'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '421': {$ref: '#/components/responses/WrongGroup'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      tags: [keys]
      operationId: headKey
      summary: Read a key's header fields
      description: |
        As GET, without the body. `Content-Length` is that of the body, and left out for text over
        10 KB.
      parameters: *getParameters
      responses: &headResponses
        '200':
          description: The key is there.
          headers:
            ETag: {$ref: '#/components/headers/ETag'}
            X-Varve-Revision: {$ref: '#/components/headers/Revision'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
            Vary: {$ref: '#/components/headers/Vary'}
        '304': {$ref: '#/components/responses/NotModified'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '406': {$ref: '#/components/responses/NotAcceptable'}
        '412': {$ref: '#/components/responses/PreconditionFailed'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '421': {$ref: '#/components/responses/WrongGroup'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
    put:
      tags: [keys]
      operationId: putKey
      summary: Write a key
      description: |
        Whether or not it is there, or under a condition that is checked in one step with the write.
        The response comes when the write is on stable storage, unless `sync` is false. No
        `Content-Type`, or curl's `application/x-www-form-urlencoded`, is read as JSON. The type is not
        kept: a GET gives the value as JSON or as `application/octet-stream`. A JSON document is
        written as `{"value": {"name": "Ada"}, "encoding": "json"}`.

        With a time to live (`ttl`: a member of JSON, a parameter with raw bytes) the key is absent
        for every later read from so many seconds after the write is accepted. `ttl_ms`, in its
        place, gives the time in milliseconds.
        A write without either clears the expiry.
      parameters: &putParameters
        - $ref: '#/components/parameters/sync'
        - $ref: '#/components/parameters/ttl'
        - $ref: '#/components/parameters/ttlMs'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/ifNoneMatch'
        - $ref: '#/components/parameters/group'
        - $ref: '#/components/parameters/requestId'
      requestBody: &putBody
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Put'}
            examples:
              text:
                value: {value: Ada, encoding: utf8}
              base64:
                summary: Base64, for an hour
                value: {value: QWRh, ttl: 3600}
              lock:
                summary: For a quarter of a second
                value: {value: '', ttl_ms: 250}
          application/octet-stream:
            schema: {type: string, format: binary}
            example: Ada
          text/plain:
            schema: {type: string, description: 'The value itself, as fetch sends a string.'}
            example: Ada
      responses: &putResponses
        '200':
          description: Written, whether it was there before or not.
          headers:
            ETag: {$ref: '#/components/headers/ETag'}
            X-Varve-Revision: {$ref: '#/components/headers/Revision'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/KeyRevision'}
              example: {key: user/1, revision: 43}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '411': {$ref: '#/components/responses/LengthRequired'}
        '412': {$ref: '#/components/responses/PreconditionFailed'}
        '413': {$ref: '#/components/responses/ValueTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '415': {$ref: '#/components/responses/UnsupportedMediaType'}
        '421': {$ref: '#/components/responses/WrongGroup'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/WriteUnavailable'}
        '507': {$ref: '#/components/responses/NoSpace'}
    delete:
      tags: [keys]
      operationId: deleteKey
      summary: Remove a key
      description: Whether or not it is there, or under a condition.
      parameters:
        - $ref: '#/components/parameters/sync'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/ifNoneMatch'
        - $ref: '#/components/parameters/group'
        - $ref: '#/components/parameters/requestId'
      responses: &deleteResponses
        '204':
          description: It is not there any more.
          headers:
            X-Varve-Revision: {$ref: '#/components/headers/Revision'}
            X-Varve-Slots: {$ref: '#/components/headers/Slots'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '412': {$ref: '#/components/responses/PreconditionFailed'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '421': {$ref: '#/components/responses/WrongGroup'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/WriteUnavailable'}
        '507': {$ref: '#/components/responses/NoSpace'}
  /kv:
    parameters:
      - name: key
        in: query
        description: The key, form-decoded (`+` is a space).
        schema: {type: string, minLength: 1}
        example: user/1
      - name: key64
        in: query
        description: The key in base64url, padding optional; not with key.
        schema: {$ref: '#/components/schemas/Base64Url'}
    get:
      tags: [keys]
      operationId: getKeyByQuery
      summary: Read a key that the query names
      description: As under `/kv/{key}`.
      parameters: *getParameters
      responses: *getResponses
    head:
      tags: [keys]
      operationId: headKeyByQuery
      summary: Read the header fields of a key that the query names
      description: As under `/kv/{key}`.
      parameters: *getParameters
      responses: *headResponses
    put:
      tags: [keys]
      operationId: putKeyByQuery
      summary: Write a key that the query names
      description: As under `/kv/{key}`.
      parameters: *putParameters
      requestBody: *putBody
      responses: *putResponses
    delete:
      tags: [keys]
      operationId: deleteKeyByQuery
      summary: Remove a key that the query names, or a range of keys
      description: |
        With `key`, as under `/kv/{key}`. With `prefix`, or with `start` and `end`, all keys of that
        range are removed in one commit, which takes no longer for a million keys than for one.
        Their space comes back as tables are compacted.

        A bound is never empty or left out, so a variable that is not set deletes nothing. A range
        cannot be combined with `key`, a condition or a body. The request waits in line while
        1,024 earlier deletions of ranges, or its token's share of them, still wait for compaction.
      parameters:
        - name: prefix
          in: query
          description: All keys that begin with it. Not with start or end.
          schema: {type: string, minLength: 1}
          example: session/
        - name: prefix64
          in: query
          description: As prefix, in base64url.
          schema: {$ref: '#/components/schemas/Base64Url'}
        - name: start
          in: query
          description: Inclusive; needs an end that is greater.
          schema: {type: string, minLength: 1}
          example: log/2025
        - name: start64
          in: query
          description: As start, in base64url.
          schema: {$ref: '#/components/schemas/Base64Url'}
        - name: end
          in: query
          description: Exclusive; needs a start.
          schema: {type: string, minLength: 1}
          example: log/2026
        - name: end64
          in: query
          description: As end, in base64url.
          schema: {$ref: '#/components/schemas/Base64Url'}
        - $ref: '#/components/parameters/sync'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/ifNoneMatch'
        - $ref: '#/components/parameters/group'
        - $ref: '#/components/parameters/requestId'
      responses: *deleteResponses
  /raw/{key}:
    parameters:
      - name: key
        in: path
        required: true
        description: As under `/kv/{key}`, but no name is reserved.
        schema: {type: string, minLength: 1}
        example: user/1
    get:
      tags: [raw]
      operationId: getRaw
      summary: Read a value as it is
      description: |
        Whatever `Accept` says. Under `/raw/` unknown query parameters are ignored. `Range` may name
        one range of bytes. Several ranges, a malformed one, or an `If-Range` that is not the key's
        ETag get the whole value.

        `Last-Modified` is the key's time of change. Only ETags give a 304 or satisfy `If-Range`,
        because a date cannot tell two writes of one second apart.
      parameters: &rawParameters
        - $ref: '#/components/parameters/consistency'
        - $ref: '#/components/parameters/waitOfRead'
        - $ref: '#/components/parameters/ifMatchOfGet'
        - $ref: '#/components/parameters/ifNoneMatchOfGet'
        - $ref: '#/components/parameters/group'
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: The value.
          headers: &rawHeaders
            ETag: {$ref: '#/components/headers/ETag'}
            X-Varve-Revision: {$ref: '#/components/headers/Revision'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
            Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
            Accept-Ranges: {required: true, schema: {type: string, const: bytes}}
            Last-Modified: {required: true, schema: {type: string, pattern: ' GMT$'}}
            Cache-Control: {required: true, schema: {enum: [no-cache, 'private, no-cache']}}
          content: &rawContent
            application/octet-stream:
              schema: {type: string, format: binary}
              example: Ada
        '206':
          description: The bytes that `Range` names.
          headers:
            ETag: {$ref: '#/components/headers/ETag'}
            X-Varve-Revision: {$ref: '#/components/headers/Revision'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
            Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
            Content-Range: {required: true, schema: {type: string, pattern: '^bytes \d+-\d+/\d+$'}}
          content: *rawContent
        '304': {$ref: '#/components/responses/NotModified'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '412': {$ref: '#/components/responses/PreconditionFailed'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '416': {$ref: '#/components/responses/OutsideValue'}
        '421': {$ref: '#/components/responses/WrongGroup'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      tags: [raw]
      operationId: headRaw
      summary: Read the header fields of a value
      description: As GET, without the body. `Range` is ignored.
      parameters: *rawParameters
      responses:
        '200':
          description: The key is there.
          headers: *rawHeaders
        '304': {$ref: '#/components/responses/NotModified'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '412': {$ref: '#/components/responses/PreconditionFailed'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '421': {$ref: '#/components/responses/WrongGroup'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
    put:
      tags: [raw]
      operationId: putRaw
      summary: Write the body as the value
      description: |
        Whatever `Content-Type` says; otherwise as under `/kv/{key}`. Without `ttl` and `ttl_ms` the
        setting `cache` decides how long the key lives.

        This path has two more methods, which OpenAPI cannot describe. They need the scopes `read`
        and `write`, and act on the key's lock: the key with `.lock` appended.

        | method | effect | otherwise |
        |---|---|---|
        | `LOCK` | 200: the lock was absent, and the body is now its value; `ttl` works as for PUT | 423 with the lock's value |
        | `UNLOCK` | 200: the lock is gone, because the body is empty or has the same JSON member `ID`, or because there was none | 409 with the lock's value |
      parameters: &putRawParameters
        - name: ID
          in: query
          description: Write only while the key's lock has this JSON member `ID`.
          schema: {type: string}
        - $ref: '#/components/parameters/sync'
        - $ref: '#/components/parameters/ttl'
        - $ref: '#/components/parameters/ttlMs'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/ifNoneMatch'
        - $ref: '#/components/parameters/group'
        - $ref: '#/components/parameters/requestId'
      requestBody: &rawBody
        required: true
        content: *rawContent
      responses: &putRawResponses
        '200':
          description: Written, whether it was there before or not.
          headers:
            ETag: {$ref: '#/components/headers/ETag'}
            X-Varve-Revision: {$ref: '#/components/headers/Revision'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/LockNotHeld'}
        '411': {$ref: '#/components/responses/LengthRequired'}
        '412': {$ref: '#/components/responses/PreconditionFailed'}
        '413': {$ref: '#/components/responses/ValueTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '415': {$ref: '#/components/responses/UnsupportedMediaType'}
        '421': {$ref: '#/components/responses/WrongGroup'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/WriteUnavailable'}
        '507': {$ref: '#/components/responses/NoSpace'}
    post:
      tags: [raw]
      operationId: postRaw
      summary: Write the body as the value, with POST
      description: The same as PUT.
      parameters: *putRawParameters
      requestBody: *rawBody
      responses: *putRawResponses
    delete:
      tags: [raw]
      operationId: deleteRaw
      summary: Remove a value
      description: As under `/kv/{key}`, but the response is a 200.
      parameters:
        - $ref: '#/components/parameters/sync'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/ifNoneMatch'
        - $ref: '#/components/parameters/group'
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: It is not there any more.
          headers:
            X-Varve-Revision: {$ref: '#/components/headers/Revision'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '412': {$ref: '#/components/responses/PreconditionFailed'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '421': {$ref: '#/components/responses/WrongGroup'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/WriteUnavailable'}
        '507': {$ref: '#/components/responses/NoSpace'}
  /kv/range:
    get:
      tags: [ranges]
      operationId: scanRange
      summary: Read a page of the keys in a range, or count them
      description: |
        Keys from `start` (inclusive) to `end` (exclusive), or with a `prefix`, in order. A page is one
        consistent view of the store. It has at most `limit` items and 4 MiB, but at least one item.
        With `count_only` the response is the number of keys in the whole range. PUT and DELETE of
        this path act on the key `range`; to read that key, use `/kv?key=range`.

        With `Accept: application/x-ndjson` the whole range is streamed as one consistent view, one
        item per line; `limit` has no default and no maximum then. The last line has the number of
        items. A stream without that line was cut off, by damaged data, a client that read too
        slowly, or a shutdown, and its connection closes. HEAD does not start a stream.

        A page can take long if very many keys were deleted. Too many concurrent streams, counts and
        such pages get a 503, and so do scans that exceed the time limit.
      parameters: &rangeParameters
        - name: start
          in: query
          description: Inclusive; empty is no bound. Not behind end.
          schema: {type: string}
          example: user/
        - name: start64
          in: query
          description: As start, in base64url.
          schema: {$ref: '#/components/schemas/Base64UrlOrEmpty'}
        - name: end
          in: query
          description: Exclusive; empty is no bound.
          schema: {type: string}
          example: user0
        - name: end64
          in: query
          description: As end, in base64url.
          schema: {$ref: '#/components/schemas/Base64UrlOrEmpty'}
        - name: prefix
          in: query
          description: Not with start or end.
          schema: {type: string}
          example: user/
        - name: prefix64
          in: query
          description: As prefix, in base64url.
          schema: {$ref: '#/components/schemas/Base64UrlOrEmpty'}
        - name: after
          in: query
          description: |
            Exclusive start, also with prefix; not with start. Who follows a growing range gives the last
            key that was seen.
          schema: {type: string}
          example: user/1
        - name: after64
          in: query
          description: As after, in base64url.
          schema: {$ref: '#/components/schemas/Base64UrlOrEmpty'}
        - name: delimiter
          in: query
          description: |
            For pages: list one level, as of a folder. Keys that have the delimiter behind the prefix are
            left out, and one item with the common `prefix`, which ends with the delimiter, stands
            for all of them. The pages that follow take prefix and delimiter again.
          schema: {type: string, minLength: 1}
          example: /
        - name: limit
          in: query
          description: |
            Items at most. Of a page 1 to 1,000, and 100 if it is not given; of a stream any number
            from 1, and all of the range if it is not given.
          schema: {type: integer, minimum: 1}
        - name: count_only
          in: query
          description: Only how many keys the range has. Not with limit or cursor.
          schema: {type: boolean, default: false}
        - name: skip_damaged
          in: query
          description: |
            For streams: leave out keys whose value is damaged, instead of ending at the first one.
            An older value never takes their place. The last line then has `damaged`.
          schema: {type: boolean, default: false}
        - name: reverse
          in: query
          description: From the end to the start; the bounds keep their meaning.
          schema: {type: boolean, default: false}
        - name: keys_only
          in: query
          description: Items have the size of the value instead of value and encoding.
          schema: {type: boolean, default: false}
        - $ref: '#/components/parameters/encoding'
        - $ref: '#/components/parameters/consistency'
        - name: cursor
          in: query
          description: |
            The `next_cursor` of the page before. It carries bounds and direction, which must match
            if they are given again; limit, keys_only and encoding may change. It survives a
            restart.
          schema: {type: string}
        - $ref: '#/components/parameters/waitOfRead'
        - name: If-None-Match
          in: header
          description: The ETag of the same page; the response is 304 as long as the page is the same.
          schema: {$ref: '#/components/schemas/Tags'}
        - $ref: '#/components/parameters/group'
        - $ref: '#/components/parameters/move'
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: A page, or a count.
          headers:
            ETag: {$ref: '#/components/headers/PageTag'}
            X-Varve-Revision: &pageRevision
              description: Of a page or a stream, as in the body.
              schema: {type: integer, minimum: 0}
            Vary: {$ref: '#/components/headers/Vary'}
            X-Varve-Slots: {$ref: '#/components/headers/Slots'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema:
                oneOf:
                  - $ref: '#/components/schemas/Page'
                  - $ref: '#/components/schemas/Count'
              examples:
                all:
                  summary: The whole of the range
                  value:
                    items: [{key: user/1, value: QWRh, encoding: base64, revision: 42,
                             modified_at_ms: 1767225600123}]
                    count: 1
                    truncated: false
                    revision: 57
                first:
                  summary: With keys_only=true and limit=1, where there is more
                  value:
                    items: [{key: user/1, size: 3, revision: 42,
                             modified_at_ms: 1767225600123}]
                    count: 1
                    truncated: true
                    next_cursor: AbDy3pAHdXNlci8x
                    revision: 57
                count:
                  summary: With count_only=true
                  value: {count: 2, bytes: 20, revision: 57}
            application/x-ndjson:
              schema:
                type: string
                description: A line is an Item or a KeyItem, the last one a StreamEnd.
                contentMediaType: application/x-ndjson
                contentSchema:
                  description: Of each line.
                  anyOf:
                    - $ref: '#/components/schemas/Item'
                    - $ref: '#/components/schemas/KeyItem'
                    - $ref: '#/components/schemas/StreamEnd'
              example: |
                {"key":"user/1","value":"QWRh","encoding":"base64","revision":42,"modified_at_ms":1767225600123}
                {"count":1,"revision":57,"truncated":false}
        '304': {$ref: '#/components/responses/NotModified'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '406': {$ref: '#/components/responses/NotAcceptable'}
        '409': {$ref: '#/components/responses/WrongMove'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '421': {$ref: '#/components/responses/WrongGroup'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      tags: [ranges]
      operationId: headRange
      summary: Read a page's header fields
      description: |
        As GET, without the body. Counts and streams are not made: their `Content-Length` is left out,
        and the connection ends.
      parameters: *rangeParameters
      responses:
        '200':
          description: A page, a count or a stream.
          headers:
            ETag: {$ref: '#/components/headers/PageTag'}
            X-Varve-Revision: *pageRevision
            Vary: {$ref: '#/components/headers/Vary'}
            X-Varve-Slots: {$ref: '#/components/headers/Slots'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
        '304': {$ref: '#/components/responses/NotModified'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '406': {$ref: '#/components/responses/NotAcceptable'}
        '409': {$ref: '#/components/responses/WrongMove'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '421': {$ref: '#/components/responses/WrongGroup'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
  /kv/batch:
    post:
      tags: [batches]
      operationId: writeBatch
      summary: Apply several operations
      description: |
        All or nothing, in one commit with one revision: 1 to 10,000 operations, a body of up to 32
        MiB and a response of up to 32 MiB. The values that it has to read may come to 256 MiB
        together, each key counted once. A check does not read a value of 16 KiB or more.

        If the client closes its side of the connection before the response, a batch that has not
        started to commit may be cancelled.

        Gets see the batch's earlier writes, and what they read is still true at the commit. Checks
        see the state before the batch, in which each key must have the given revision (0: be
        absent); if one does not hold, nothing is applied. A key may occur twice; its last write
        stays. A batch without a write commits nothing, and its revision is that of the view that it
        read.

        A put gets the commit's time as its `modified_at_ms`, unless it gives one. That time is not
        known yet when a get of the same batch reads the key, so such a result has none.

        A check with `value` in place of `revision` requires that the key had this value before the
        batch, and needs the scope `read`. It guards work under a lock, whose revision changes with
        each renewal. If it fails, `failed_ops` has only this operation.

        `delete_range` removes the batch's earlier writes in its range too, but not its later ones. A
        batch has at most 100 of them.

        `add` adds `by` to a decimal value, and needs the scopes `read` and `write`. An absent key is
        0. `ttl` or `ttl_ms` applies only if the key was absent; otherwise its expiry stays. Batches
        that add to the same key take turns, for at most `request_timeout`.

        `touch` gives a key the time to live `ttl` or `ttl_ms`, or without them none. The key keeps
        its value and its `modified_at_ms`, and gets a new revision; the feed shows a put. If the
        key is absent, the response is a 412 whose `failed_ops` has only this operation. The values
        that a batch touches may have `max_value_bytes` together. It needs only the scope `write`.

        GET, HEAD, PUT and DELETE of this path act on the key `batch`.
      parameters:
        - $ref: '#/components/parameters/sync'
        - $ref: '#/components/parameters/consistency'
        - $ref: '#/components/parameters/group'
        - $ref: '#/components/parameters/requestId'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Batch'}
            example:
              ops:
                - {op: put, key: user/2, value: Grace, encoding: utf8}
                - {op: delete, key: user/3}
                - {op: get, key: user/1}
                - {op: check, key: user/2, revision: 0}
                - {op: delete_range, prefix: session/}
                - {op: add, key: visits, ttl: 60}
                - {op: touch, key: user/2, ttl: 3600}
          application/x-ndjson:
            schema:
              type: string
              description: |
                An operation a line, no line blank, the last with a line feed or without. Errors
                point to /ops/N as if they were elements of ops.

                The stream of a range can be sent as it is, in parts if it exceeds a limit: a line
                without `op` is an item to put. Its `revision` is ignored, it keeps its
                `modified_at_ms`, and it expires at its `expires_at_ms`, or else its `expires_at`.

                A StreamEnd is no operation; it may only be the last line, and is
                refused if it is `truncated` or if its `count` is not that of the lines before it.
                So parts are sent without it.
            example: |
              {"op":"put","key":"user/2","value":"Grace","encoding":"utf8"}
              {"op":"get","key":"user/1"}
      responses:
        '200':
          description: A result for each operation, in their order.
          headers:
            X-Varve-Revision: {$ref: '#/components/headers/BatchRevision'}
            X-Varve-Slots: {$ref: '#/components/headers/Slots'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/BatchResult'}
              example:
                revision: 60
                results:
                  - {op: put}
                  - {op: delete}
                  - {op: get, found: true, value: QWRh, encoding: base64, revision: 42,
                     modified_at_ms: 1767225600123}
                  - {op: check}
                  - {op: delete_range}
                  - {op: add, value: '5', encoding: utf8, expires_at: 1893456000}
                  - {op: touch}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '406': {$ref: '#/components/responses/NotAcceptable'}
        '409': {$ref: '#/components/responses/NotANumber'}
        '411': {$ref: '#/components/responses/LengthRequired'}
        '412': {$ref: '#/components/responses/ChecksFailed'}
        '413': {$ref: '#/components/responses/BatchTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '415': {$ref: '#/components/responses/UnsupportedMediaType'}
        '421': {$ref: '#/components/responses/WrongGroup'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/WriteUnavailable'}
        '507': {$ref: '#/components/responses/NoSpace'}
  /changes:
    get:
      tags: [changes]
      operationId: followChanges
      summary: Follow the commits to a key, a range or all keys
      description: |
        Every commit after a position, once and in order, from the moment a GET can see it. The lines
        of a commit, applied in order, give its result; all but the last have `more`. **A line with
        `revision` and without `more` is a position to resume from; no other is.** A position that
        cannot be served is a 410, never a later start. Positions survive restarts and crashes, for
        as long as their log is kept (`changes_keep`). Expiry is no commit and sends no line.

        | `op` | meaning |
        |---|---|
        | `start` | the first line: the position that the stream begins after |
        | `put`, `delete` | a put is an item of a range; a delete comes also if the key was absent |
        | `delete_range` | clipped to what is followed; an open bound is left out. A subscriber of one key gets a `delete` |
        | `synced` | with `initial`: the keys before it are all of its revision |
        | `progress` | all up to its revision has been sent |
        | `end` | the last line. Its `code` is that of a problem, such as `draining`, `history_gone` or `invalid_token` |
        | `reset` | only as an event: the position was refused, so drop the copy. The stream continues as if it had none |

        The stream is NDJSON, or with `Accept: text/event-stream` Server-Sent Events: each line is
        `data`, and positions have an `id`. Browsers give up on a 410, so there it becomes `reset`,
        and a 503 `recovering`, `draining` or `no_quorum` an empty stream that asks for a retry. A
        client that reads nothing for `stream_idle` is cut off.

        With `wait` it is a long poll, which responds as soon as there is a change, or without one
        after `wait` or at a shutdown. It has all up to the store's revision, or ends with the commit
        that reaches `limit` or 4 MiB. Ask again with `since=HISTORY.REVISION`.

        Subscribers and waiting reads together get three quarters of `max_connections`, then a 503. One
        of several tokens gets at most half of that.
      parameters:
        - name: key
          in: query
          description: Only this key; not with prefix, start or end.
          schema: {type: string, minLength: 1}
          example: user/1
        - name: key64
          in: query
          description: As key, in base64url.
          schema: {$ref: '#/components/schemas/Base64Url'}
        - name: prefix
          in: query
          description: Not with start or end.
          schema: {type: string}
          example: user/
        - name: prefix64
          in: query
          description: As prefix, in base64url.
          schema: {$ref: '#/components/schemas/Base64UrlOrEmpty'}
        - name: start
          in: query
          description: Inclusive; empty is no bound. Not behind end.
          schema: {type: string}
          example: user/
        - name: start64
          in: query
          description: As start, in base64url.
          schema: {$ref: '#/components/schemas/Base64UrlOrEmpty'}
        - name: end
          in: query
          description: Exclusive; empty is no bound.
          schema: {type: string}
          example: user0
        - name: end64
          in: query
          description: As end, in base64url.
          schema: {$ref: '#/components/schemas/Base64UrlOrEmpty'}
        - name: since
          in: query
          description: |
            Every change after this position; by default, from now on. It is `HISTORY.REVISION`, or only
            the revision. Only the first form detects a store that was made anew.
          schema: {$ref: '#/components/schemas/Position'}
        - name: initial
          in: query
          description: |
            The present keys first, for a client that begins empty. Not with since or wait. Until the
            line `synced` the request counts against `max_streams`.
          schema: {type: boolean, default: false}
        - name: keys_only
          in: query
          description: Puts have the size of the value instead of value and encoding.
          schema: {type: boolean, default: false}
        - $ref: '#/components/parameters/encoding'
        - name: heartbeat
          in: query
          description: Seconds without a line before a `progress` line comes. Not with wait.
          schema: {type: integer, minimum: 1, maximum: 60, default: 15}
        - name: wait
          in: query
          description: Makes the request a long poll, which waits for a change for so many seconds.
          schema: {type: integer, minimum: 0, maximum: 300}
        - name: limit
          in: query
          description: Only with wait; the response ends with the commit that reaches so many lines.
          schema: {type: integer, minimum: 1, maximum: 1000, default: 1000}
        - name: Last-Event-ID
          in: header
          description: For Server-Sent Events; a position that overrides since and initial.
          schema: {type: string}
        - $ref: '#/components/parameters/group'
        - $ref: '#/components/parameters/move'
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: A stream of changes, or those of a long poll.
          headers:
            Cache-Control: {schema: {type: string, const: no-store}}
            X-Accel-Buffering:
              description: Tells nginx to pass each line on at once.
              schema: {type: string, const: 'no'}
            Vary: {$ref: '#/components/headers/Vary'}
            X-Varve-Slots: {$ref: '#/components/headers/Slots'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/x-ndjson:
              schema:
                type: string
                description: A line is a Change.
                contentMediaType: application/x-ndjson
                contentSchema: {$ref: '#/components/schemas/Change'}
              example: |
                {"op":"start","history":"9f3c2a51d0b7e846","revision":1200}
                {"op":"delete_range","start":"a/","end":"a0","revision":1202,"time_ms":1767225600123,"more":true}
                {"op":"put","key":"a/1","value":"QQ==","encoding":"base64","revision":1202,"modified_at_ms":1767225600123,"time_ms":1767225600123}
                {"op":"progress","revision":1260}
                {"op":"end","code":"draining"}
            text/event-stream:
              schema: {type: string, description: The data of an event is a Change.}
              example: |
                id: 9f3c2a51d0b7e846.1207
                data: {"op":"delete","key":"b","revision":1207,"time_ms":1767225604500}
            application/json:
              schema: {$ref: '#/components/schemas/Changes'}
              example:
                changes: [{op: delete, key: b, revision: 1207, time_ms: 1767225604500}]
                history: 9f3c2a51d0b7e846
                revision: 1260
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '406': {$ref: '#/components/responses/NotAcceptable'}
        '409': {$ref: '#/components/responses/WrongMove'}
        '410': {$ref: '#/components/responses/Gone'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '421': {$ref: '#/components/responses/WrongGroup'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
  /health:
    get:
      tags: [service]
      operationId: health
      security: []
      summary: Whether reads and writes are served
      description: For people and monitoring. If not, `reason` names the cause.
      parameters: &plainParameters
        - $ref: '#/components/parameters/requestId'
      responses: &healthResponses
        '200':
          description: |
            They are. With `damaged` reads of some keys fail, as 500 `corruption`, and all else is
            served: `reason` says what to do. `/health/ready` also has the states in which only
            writes fail: `read_only`, `no_space` and `stalled`.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Health'}
              examples:
                ok: {value: {status: ok}}
                damaged: {value: {status: damaged, reason: 'damaged tables: 1; reads of some keys fail'}}
        '400': {$ref: '#/components/responses/BadRequest'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503':
          description: They are not, or writes are not.
          headers:
            Retry-After: {$ref: '#/components/headers/RetryAfter'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Health'}
              examples:
                recovering: {value: {status: recovering, reason: the store is being opened}}
                cut_off: {value: {status: cut_off, reason: this node cannot write to the log}}
                draining: {value: {status: draining, reason: the server is shutting down}}
                read_only: {value: {status: read_only, reason: a sync of the log failed}}
                no_space: {value: {status: no_space, reason: no space for the WAL}}
                stalled: {value: {status: stalled, reason: writes have waited for 7 s}}
  /health/ready:
    get:
      tags: [service]
      operationId: healthReady
      security: []
      summary: Whether reads are served, for load balancers
      description: |
        Has the body of `/health`, but is 200 as long as reads are served. So a server with a full
        disk still gets the reads, and the deletes that make room. A node of a cluster is ready only
        while its etcd votes.
      parameters: *plainParameters
      responses: *healthResponses
  /health/live:
    get:
      tags: [service]
      operationId: healthLive
      security: []
      summary: Whether the process responds
      description: 200 while it does, whatever the store's state.
      parameters: *plainParameters
      responses:
        '200':
          description: It does.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Health'}
              example: {status: ok}
        '400': {$ref: '#/components/responses/BadRequest'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
  /stats:
    get:
      tags: [service]
      operationId: stats
      summary: What the service and the store do
      description: Counters since the start, and sizes now, in JSON; or as `/metrics`.
      parameters:
        - name: format
          in: query
          description: Beats Accept, where text/plain asks for Prometheus text.
          schema: {type: string, enum: [json, prometheus], default: json}
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: The figures.
          headers:
            Vary: {$ref: '#/components/headers/Vary'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Stats'}
              example:
                server: {version: 0.2.0, uptime_seconds: 61, connections: 1}
                config: {listen: '127.0.0.1:7070', sync: 'true'}
                ops:
                  get: {count: 3, p50_us: 55, p95_us: 71, p99_us: 71, p999_us: 71, max_us: 71}
            text/plain:
              schema: {type: string}
              example: |
                # HELP varve_puts_total Keys put.
                # TYPE varve_puts_total counter
                varve_puts_total 3
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '406': {$ref: '#/components/responses/NotAcceptable'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503': {$ref: '#/components/responses/TooManyConnections'}
  /metrics:
    get:
      tags: [service]
      operationId: metrics
      summary: The figures for Prometheus
      description: In its text format, version 0.0.4, whatever `Accept` says.
      parameters: *plainParameters
      responses:
        '200':
          description: Metrics.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            text/plain:
              schema: {type: string}
              example: |
                # HELP varve_puts_total Keys put.
                # TYPE varve_puts_total counter
                varve_puts_total 3
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503': {$ref: '#/components/responses/TooManyConnections'}
  /version:
    get:
      tags: [service]
      operationId: version
      summary: What runs
      description: Its version, the format of its files, and what it was built with.
      parameters: *plainParameters
      responses:
        '200':
          description: What runs.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Version'}
              example:
                name: varve
                version: 0.2.0
                format_version: 3
                build: {compiler: 12.2.0, libmicrohttpd: 0.9.75, jansson: '2.14'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503': {$ref: '#/components/responses/TooManyConnections'}
  /openapi.json:
    get:
      tags: [service]
      operationId: openapi
      summary: This document
      description: In JSON.
      parameters: *plainParameters
      responses:
        '200':
          description: OpenAPI 3.1.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema:
                type: object
                required: [openapi, info, paths]
                properties:
                  openapi: {type: string, pattern: '^3\.1\.'}
                  info: {type: object}
                  paths: {type: object}
              example: {openapi: 3.1.0, info: {title: varve, version: 0.2.0}, paths: {}}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503': {$ref: '#/components/responses/TooManyConnections'}
  /token:
    get:
      tags: [service]
      operationId: token
      summary: What the request's token allows
      description: On a server without tokens the name is empty, and all scopes are listed.
      parameters: *plainParameters
      responses:
        '200':
          description: The token.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Token'}
              example: {name: shop, scopes: [read, write], prefix64: c2hvcC8}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503': {$ref: '#/components/responses/TooManyConnections'}
  /ui:
    get:
      tags: [service]
      operationId: console
      security: []
      summary: The console, for browsers
      description: Also at `/ui/`. It is a client of this interface, without rights of its own.
      parameters: *plainParameters
      responses:
        '200':
          description: Its page.
          headers: &consoleHeaders
            ETag:
              description: The same for all files of a build.
              schema: {type: string, pattern: '^"[0-9]+"$'}
            Cache-Control: {schema: {type: string, const: no-cache}}
            Content-Security-Policy: {schema: {type: string}}
            Referrer-Policy: {schema: {type: string, const: no-referrer}}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            text/html: {schema: {type: string}, example: '<!doctype html>'}
        '304': &consoleNotModified
          description: If-None-Match names the current ETag.
          headers: *consoleHeaders
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NoConsole'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
  /ui/{file}:
    get:
      tags: [service]
      operationId: consoleFile
      security: []
      summary: A file of the console
      description: The files hold no data. Their names may change with any version.
      parameters:
        - name: file
          in: path
          required: true
          description: As the page names it.
          schema: {type: string}
          example: app.js
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: The file.
          headers: *consoleHeaders
          content:
            text/javascript: {schema: {type: string}, example: 'import "./api.js";'}
            text/css: {schema: {type: string}, example: 'body { margin: 0; }'}
            image/svg+xml: {schema: {type: string}, example: '<svg/>'}
        '304': *consoleNotModified
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NoConsole'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
  /admin/flush:
    post:
      tags: [admin]
      operationId: flush
      summary: Flush the memtable
      description: To a table file. A request body is ignored.
      parameters:
        - &waitParameter
          name: wait
          in: query
          description: Respond when it is done; 503 if the server shuts down before.
          schema: {type: boolean, default: false}
        - $ref: '#/components/parameters/requestId'
      responses: &jobResponses
        '200':
          description: Done.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Job'}
              example: {status: done}
        '202':
          description: Started.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Job'}
              example: {status: started}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/WriteUnavailable'}
        '507': {$ref: '#/components/responses/NoSpace'}
  /admin/compact:
    post:
      tags: [admin]
      operationId: compact
      summary: Compact table files
      description: |
        Compacts the whole store, or the table files that overlap a range, to the last level. Damaged
        tables are read again, and used again if they are intact now; if not, `wait=true` returns a
        500 (`corruption`). A request body is ignored.
      parameters:
        - *waitParameter
        - name: start
          in: query
          description: The first key, inclusive; empty is no bound.
          schema: {type: string}
          example: user/
        - name: start64
          in: query
          description: The same in base64url; not with start.
          schema: {$ref: '#/components/schemas/Base64UrlOrEmpty'}
        - name: end
          in: query
          description: Exclusive, greater than start; empty is no bound.
          schema: {type: string}
          example: user0
        - name: end64
          in: query
          description: The same in base64url; not with end.
          schema: {$ref: '#/components/schemas/Base64UrlOrEmpty'}
        - $ref: '#/components/parameters/requestId'
      responses: *jobResponses
  /admin/discard-damaged:
    post:
      tags: [admin]
      operationId: discardDamaged
      summary: Give up what cannot be read in damaged tables
      description: |
        Afterwards all reads, scans and backups work again. A key whose newest entry may have been in
        a damaged part is absent; its older value, which may have been overwritten or deleted there,
        never takes its place. The folder `lost/` in the store's directory gets the damaged files and
        lists of the deleted keys. A 500 (`corruption`) means that more damage was found: try again.
        A request body is ignored. A node of a cluster refuses with a 400: it fetches a peer's store
        once its directory has been emptied.

        Only tables that a read, a compaction or a backup has found damaged are looked at, so an
        empty list does not show that the store is intact. Keys that were written again are kept.
      parameters:
        - name: accept_data_loss
          in: query
          description: |
            Without this nothing changes, and the response tells what would be lost. With it the
            token needs the scope `write` as well as `admin`.
          schema: {type: boolean, default: false}
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: What is lost, or would be.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Losses'}
              example:
                discarded: false
                losses:
                  - {table: 12, first_key: user/17, last_key: user/42, first_key64: dXNlci8xNw,
                     last_key64: dXNlci80Mg, first_revision: 4000, last_revision: 4711, keys_deleted: 9}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/WriteUnavailable'}
        '507': {$ref: '#/components/responses/NoSpace'}
  /admin/backup:
    post:
      tags: [admin]
      operationId: backup
      summary: Make a backup while the store is in use
      description: |
        A checked copy of the whole store as it is at one revision, in a directory of its own under
        the folder of the setting `backup_dir`; `varve-tool restore` creates a store from it. The
        response comes when the backup is complete, which takes as long as reading the store. Writes
        wait only for a moment.
      parameters:
        - $ref: '#/components/parameters/consistency'
        - $ref: '#/components/parameters/requestId'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/BackupName'}
            example: {name: before-upgrade}
      responses:
        '200':
          description: It is there, whole and on stable storage.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Backup'}
              example:
                {name: before-upgrade, history: 5f0c3a90b7d1e246, revision: 4711, files: 12,
                 bytes: 83886080}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/BackupConflict'}
        '411': {$ref: '#/components/responses/LengthRequired'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '415': {$ref: '#/components/responses/UnsupportedMediaType'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/BackupUnavailable'}
        '507': {$ref: '#/components/responses/NoSpace'}
  /admin/backups:
    get:
      tags: [admin]
      operationId: listBackups
      summary: List the backups of this server
      description: In the order of their names. Each node of a cluster has its own.
      parameters:
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: The complete backups in `backup_dir`.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Backups'}
              example:
                backups:
                  - {name: monday, created_at: 1767225600, revision: 4711, files: 12, bytes: 83886080}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/BackupConflict'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
  /admin/backups/{name}:
    parameters:
      - &nameOfBackup
        name: name
        in: path
        required: true
        description: Of the backup.
        schema: {type: string}
        example: monday
    get:
      tags: [admin]
      operationId: getBackup
      summary: List the files of a backup
      description: |
        A directory with these files is a copy of the backup; `varve backup get` makes one. So a token
        with the scope `admin` can read all data.
      parameters:
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: Its name as `id`, its directory on the server, and its files.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Checkpoint'}
              example:
                id: monday
                path: /var/lib/varve-backups/monday
                files: [{name: 000012.sst, bytes: 4711, crc32c: 169552957}]
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoBackup'}
        '409': {$ref: '#/components/responses/BackupConflict'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
    delete:
      tags: [admin]
      operationId: deleteBackup
      summary: Remove a backup
      description: A backup whose list of files cannot be read has to be removed by hand.
      parameters:
        - $ref: '#/components/parameters/requestId'
      responses:
        '204':
          description: It is gone.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoBackup'}
        '409': {$ref: '#/components/responses/BackupConflict'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
  /admin/backups/{name}/{file}:
    get:
      tags: [admin]
      operationId: getBackupFile
      summary: Read a file of a backup
      description: If reading fails midway, the connection is closed without the last chunk.
      parameters:
        - *nameOfBackup
        - name: file
          in: path
          required: true
          description: A name from its list.
          schema: {type: string}
          example: CURRENT
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: Its bytes.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/octet-stream:
              schema: {type: string, contentMediaType: application/octet-stream}
              example: bytes
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoBackup'}
        '409': {$ref: '#/components/responses/BackupConflict'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
  /offsite:
    post:
      tags: [admin]
      operationId: reportOffsite
      summary: Report how old the copy on another machine is
      description: |
        `varve backup to` sends this every few seconds. The server keeps the time in memory, and shows
        it as `varve_offsite_backup_timestamp_seconds`. It needs the scope `backup` or `admin`.
      parameters:
        - name: history
          in: query
          required: true
          description: Of the store that was copied.
          schema: {type: string}
          example: 5f0c3a90b7d1e246
        - name: age_ms
          in: query
          required: true
          description: How long ago the store had the newest state that can be restored from the copy.
          schema: {type: integer, minimum: 0}
          example: 4000
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: The report is accepted only if `history` is that of this store.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema:
                type: object
                required: [accepted]
                properties:
                  accepted: {type: boolean}
                additionalProperties: false
              example: {accepted: true}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503': {$ref: '#/components/responses/Unavailable'}
  /admin/tokens:
    get:
      tags: [tokens]
      operationId: listTokens
      summary: List the tokens that this server accepts
      description: Names, scopes and prefixes, but neither the tokens nor their digests.
      parameters:
        - $ref: '#/components/parameters/consistency'
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: The tokens.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Tokens'}
              example:
                version: 1798407306000
                tokens: [{name: shop, scopes: [read, write], prefix64: c2hvcC8, source: managed}]
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/TokensRefused'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
    post:
      tags: [tokens]
      operationId: createToken
      summary: Create a token
      description: |
        Only this response has the token. The caller can grant only its own scopes, and with `read`
        also `backup`. After `outcome_unknown`, revoke the name, and create it again.
      parameters:
        - $ref: '#/components/parameters/requestId'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/NewToken'}
            example: {name: shop, scopes: [read, write], prefix: shop/}
      responses:
        '200':
          description: It is valid.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/TokenChange'}
              example: {token: varve-0123456789abcdef, unconfirmed: []}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/TokensRefused'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/WriteUnavailable'}
        '507': {$ref: '#/components/responses/NoSpace'}
  /admin/tokens/{name}:
    delete:
      tags: [tokens]
      operationId: revokeToken
      summary: Revoke a managed token
      description: |
        After the response, no new request writes with it, at any node. Repeat the request after a
        503. A 404 says that no group has the token.
      parameters:
        - name: name
          in: path
          required: true
          description: The token's name.
          schema: {type: string}
          example: shop
        - $ref: '#/components/parameters/local'
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: It is revoked.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/TokenChange'}
              example: {unconfirmed: [c]}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '409': {$ref: '#/components/responses/TokensRefused'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/WriteUnavailable'}
        '507': {$ref: '#/components/responses/NoSpace'}
  /admin/token-list:
    get:
      tags: [tokens]
      operationId: exportTokens
      summary: Export the managed tokens
      description: The text is that of a token file, so it has only digests.
      parameters:
        - $ref: '#/components/parameters/consistency'
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: The list.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            text/plain:
              schema: {type: string}
              example: |
                grafana read sha256:2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/TokensRefused'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
    post:
      tags: [tokens]
      operationId: importTokens
      summary: Add the lines of an export or a token file
      description: |
        All lines are added, or none. A token that is there already is skipped, so the request can
        be repeated. The caller can grant only what it could create. The text must end with a line
        feed, so give it to curl with `--data-binary`.
      parameters:
        - name: dry_run
          in: query
          description: Only check the lines, and name those that are new.
          schema: {type: boolean, default: false}
        - $ref: '#/components/parameters/local'
        - $ref: '#/components/parameters/requestId'
      requestBody:
        required: true
        content:
          text/plain:
            schema: {type: string}
            example: |
              grafana read sha256:2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824
      responses:
        '200':
          description: They are valid.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/TokenChange'}
              example: {added: [grafana], unconfirmed: []}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/TokensRefused'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/WriteUnavailable'}
        '507': {$ref: '#/components/responses/NoSpace'}
  /cluster:
    get:
      tags: [cluster]
      operationId: getCluster
      summary: The state of this node, and of the others
      description: |
        From this node's memory, so it works in every state. What it says of the others is about a
        second old, unless the node is cut off. A token with the scope `peer` may read it too.
      parameters:
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: The cluster as this node sees it.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Cluster'}
              example:
                cluster: shop
                node: a
                url: https://a.example:7070
                state: ready
                can_lose: 0
                format: 3
                history: 5f0c3a90b7d1e246
                revision: 4711
                nodes:
                  - {name: a, url: 'https://a.example:7070', state: ready, version: 912,
                     synced_version: 909, seen_ms: 310, release: 0.2.0, newest_format: 3,
                     member_id: 8e9e05c52164694d}
                etcd:
                  is_child: true
                  cluster_id: cdf818194e3a8c32
                  member_id: 8e9e05c52164694d
                  has_quorum: true
                  members:
                    - {id: 8e9e05c52164694d, name: a, peer_url: 'https://a.example:7270',
                       state: leader, votes: true, release: 3.5.16}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotInCluster'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503': {$ref: '#/components/responses/TooManyConnections'}
  /cluster/slots:
    get:
      tags: [cluster]
      operationId: getSlots
      summary: Which group has which slots
      description: |
        This group's map, as it is stored. It is the truth about the group's own slots, and a hint
        about the others; a 421 may know better. Any token may read it. A 404 (`not_found`) says that
        the store is not sharded.
      parameters:
        - $ref: '#/components/parameters/ifNoneMatchOfGet'
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: The map. Its ETag is the revision at which it was written.
          headers: &mapHeaders
            ETag: {$ref: '#/components/headers/ETag'}
            X-Varve-Revision: {$ref: '#/components/headers/Revision'}
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content: &mapContent
            application/json:
              schema: {$ref: '#/components/schemas/SlotMap'}
              example:
                groups:
                  a: [{url: 'https://a1.example:7070', resp: 'a1.example:6380'}]
                  b: [{url: 'https://b1.example:7070', resp: 'b1.example:6380'}]
                slots: [[0, 8191, a], [8192, 16383, b]]
        '304': {$ref: '#/components/responses/NotModified'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotInCluster'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503': {$ref: '#/components/responses/Unavailable'}
  /admin/cluster/slots:
    put:
      tags: [cluster]
      operationId: putSlots
      summary: Replace this group's map
      description: |
        This moves no key: a group stops serving the slots that it loses, and serves what it happens
        to hold of those that it gains. `varve cluster shard`, `add` and `move` do it safely. The
        request needs `If-Match` with the map's ETag, or for the first map `If-None-Match: *`. The
        token needs the scope `write` as well as `admin`, or the scope `peer`.
      parameters:
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/ifNoneMatch'
        - $ref: '#/components/parameters/requestId'
      requestBody:
        required: true
        content: *mapContent
      responses:
        '200':
          description: The map is replaced, by a commit.
          headers: *mapHeaders
          content:
            application/json:
              schema:
                type: object
                required: [revision]
                properties:
                  revision: {type: integer, minimum: 1}
                additionalProperties: false
              example: {revision: 4712}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotInCluster'}
        '411': {$ref: '#/components/responses/LengthRequired'}
        '412': {$ref: '#/components/responses/PreconditionFailed'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '428': {$ref: '#/components/responses/ConditionRequired'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503': {$ref: '#/components/responses/Unavailable'}
  /admin/cluster/init:
    post:
      tags: [cluster]
      operationId: initCluster
      summary: Create a cluster from this node and its data
      description: |
        For a node that runs its own etcd. Only the first host of `cluster_join` takes it, and only
        once all other hosts have confirmed that they are in no cluster. They then join by
        themselves. The request can be repeated.
      parameters:
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: This node is a member. `created` is false if it was one before.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema:
                type: object
                required: [created]
                properties:
                  created: {type: boolean}
                additionalProperties: false
              example: {created: true}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotInCluster'}
        '409': {$ref: '#/components/responses/ClusterRefuses'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503': {$ref: '#/components/responses/Unavailable'}
  /admin/cluster/format:
    post:
      tags: [cluster]
      operationId: raiseFormat
      summary: Make the cluster write this node's newest format
      description: |
        The last step of a rolling upgrade. It is refused unless all nodes read that format, and it
        cannot be undone. The request can be repeated.
      parameters:
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: The format that the cluster now writes.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema:
                type: object
                required: [format]
                properties:
                  format: {type: integer}
                additionalProperties: false
              example: {format: 3}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotInCluster'}
        '409': {$ref: '#/components/responses/ClusterRefuses'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503': {$ref: '#/components/responses/Unavailable'}
  /admin/cluster/nodes/{name}:
    delete:
      tags: [cluster]
      operationId: removeNode
      summary: Remove another node from the cluster
      description: |
        No log is kept for it any more, and its member of etcd is removed too, unless the operator
        runs etcd. If its process still runs, that exits. It is refused if the others would have no
        quorum, and by the node itself. After a 503 (`no_quorum`) the node may be removed or not;
        the request can be repeated.
      parameters:
        - name: name
          in: path
          required: true
          description: Its node_name.
          schema: {type: string}
          example: c
        - $ref: '#/components/parameters/requestId'
      responses:
        '204':
          description: It is removed.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotInCluster'}
        '409': {$ref: '#/components/responses/ClusterRefuses'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '503': {$ref: '#/components/responses/Unavailable'}
  /admin/cluster/checkpoint:
    post:
      tags: [cluster]
      operationId: createCheckpoint
      summary: Make a checkpoint for a peer
      description: |
        Nodes use this to fetch a store. The checkpoint has every write that was acknowledged
        before, and is removed after 60 s without use. A node makes one at a time, and responds
        with 503 `busy` meanwhile. A request body is ignored.
      parameters:
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: Its files.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Checkpoint'}
              example:
                id: 9b1d04c7e2a65f38
                files: [{name: 000012.sst, bytes: 83886080, crc32c: 3808858755}]
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotInCluster'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/NoSpace'}
  /admin/cluster/checkpoint/{id}/{file}:
    get:
      tags: [cluster]
      operationId: getCheckpointFile
      summary: Read a file of a checkpoint
      description: If reading fails midway, the connection is closed without the last chunk.
      parameters:
        - name: id
          in: path
          required: true
          description: Of the checkpoint.
          schema: {type: string}
          example: 9b1d04c7e2a65f38
        - name: file
          in: path
          required: true
          description: A name from its list.
          schema: {type: string}
          example: 000012.sst
        - $ref: '#/components/parameters/requestId'
      responses:
        '200':
          description: Its bytes.
          headers:
            X-Request-Id: {$ref: '#/components/headers/RequestId'}
          content:
            application/octet-stream:
              schema: {type: string, contentMediaType: application/octet-stream}
              example: bytes
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotInCluster'}
        '413': {$ref: '#/components/responses/BodyTooLarge'}
        '414': {$ref: '#/components/responses/TargetTooLong'}
        '431': {$ref: '#/components/responses/HeaderTooLarge'}
        '500': {$ref: '#/components/responses/Failed'}
        '503': {$ref: '#/components/responses/Unavailable'}
components:
  securitySchemes:
    token:
      type: http
      scheme: bearer
      description: A token from `varve token create`, or of the server's token file.
    password:
      type: http
      scheme: basic
      description: Any user, and a token as the password. Only `/raw/` asks for it.
    query:
      type: apiKey
      in: query
      name: access_token
      description: For `EventSource` and images. Only for GET and HEAD, and a token that can only read.
  parameters:
    local:
      name: local
      in: query
      description: In a sharded store, change only this group. The nodes use it among themselves.
      schema: {type: boolean, default: false}
    consistency:
      name: consistency
      in: query
      description: |
        In a cluster a read sees every write that any node has acknowledged before. With `stale` it
        gets this node's own state at once, also if the node is cut off or still catches up. Not for
        a batch that writes. On a single node both are the same.
      schema: {type: string, enum: [linearizable, stale], default: linearizable}
    group:
      name: group
      in: query
      description: |
        In a sharded store, the group that is to serve the request. A batch may then mix its slots.
        Ranges, range deletions and changes then need no tag, and cover only these slots.
      x-sharded: true
      schema: {type: string, pattern: '^[a-z0-9-]{1,32}$'}
    move:
      name: move
      in: query
      description: |
        For the nodes that run a move: its id in the group's map. The token needs the scope `peer`.
        The request covers only the moving slots, whether or not they are the group's. The
        response is always one page, in a binary form that is only for nodes.
      x-sharded: true
      schema: {type: string, pattern: '^[a-z0-9-]{1,64}$'}
    raw:
      name: raw
      in: query
      description: The bytes themselves, whatever Accept says. Takes no value; not with encoding.
      allowEmptyValue: true
      schema: {type: string, maxLength: 0}
    encoding:
      name: encoding
      in: query
      description: |
        `utf8` gives values as text where they are UTF-8 without NUL, else as base64. `json` gives
        JSON documents as they are, and others as utf8 does; so it does, in streams, those with a
        line break of any kind or with blanks around them.
      schema: {$ref: '#/components/schemas/Encoding'}
    waitOfRead:
      name: wait
      in: query
      description: |
        Seconds for which the request is held while its response would be a 304, or, without
        If-None-Match, a 404 or an empty page. A commit or an expiry that changes this ends the wait.
        After that time, or at a shutdown, it gets that response. So `If-None-Match: *` waits until
        a key is gone. A tag must be that of a GET in the same form. Not for streams and counts.
      schema: {type: integer, minimum: 0, maximum: 300}
    sync:
      name: sync
      in: query
      description: |
        Whether this write is on stable storage before the response; the default is the setting `sync`
        says, which is true.
      schema: {type: boolean}
    ttl:
      name: ttl
      in: query
      description: Seconds to live of raw bytes; JSON has a member.
      schema: {$ref: '#/components/schemas/Ttl'}
    ttlMs:
      name: ttl_ms
      in: query
      description: Milliseconds to live of raw bytes; JSON has a member. Not with ttl.
      schema: {$ref: '#/components/schemas/TtlMs'}
    ifMatchOfGet:
      name: If-Match
      in: header
      description: |
        A list of tags, or `*`; the response is 412 if none of them is the key's. Each form of a tag
        counts by its number, also with the coding that a compressing proxy adds (`"42-gzip"`); a
        weak one never matches.
      schema: {$ref: '#/components/schemas/Tags'}
    ifNoneMatchOfGet:
      name: If-None-Match
      in: header
      description: A list of tags, or `*`; the response is 304 if it names this form.
      schema: {$ref: '#/components/schemas/Tags'}
    ifMatch:
      name: If-Match
      in: header
      description: |
        `*` (the key is there) or a list of tags, of which one must be the key's. Each form of a tag
        counts by its number; a weak one never matches.
      schema: {$ref: '#/components/schemas/Tags'}
    ifNoneMatch:
      name: If-None-Match
      in: header
      description: |
        `*` (the key is not there) or a list of tags, of which none may be the key's. Each form of a
        tag counts by its number, a weak one too.
      schema: {$ref: '#/components/schemas/Tags'}
    requestId:
      name: X-Request-Id
      in: header
      description: Returned in the response if it is 1 to 128 printable characters.
      schema: {type: string, minLength: 1, maxLength: 128, pattern: '^[ -~]+$'}
  headers:
    Slots:
      description: In a sharded store, the slots that a range has covered, such as `0-99,200-8191`.
      schema: {type: string, pattern: '^([0-9]+-[0-9]+(,|$))*$'}
    PageTag:
      description: |
        Of a page: it changes when the page does, whatever else is written. Weak, because `revision` in
        the body grows with every write.
      schema: {type: string, pattern: '^W/"[0-9]+-page"$'}
    ETag:
      description: |
        The revision and the form, `"42"` raw, `"42-json"`, `"42-utf8"`, `"42-document"`; of a page as
        in PageTag.
      required: true
      schema: {type: string, pattern: '^("[1-9][0-9]*(-json|-utf8|-document)?"|W/"[0-9]+-page")$'}
    Revision:
      description: Of the commit that wrote or deleted the key.
      required: true
      schema: {type: integer, minimum: 1}
    BatchRevision:
      description: As in the body.
      required: true
      schema: {type: integer, minimum: 0}
    RequestId:
      description: The client's own, or a fresh one.
      required: true
      schema: {type: string, minLength: 1, maxLength: 128}
    Challenge:
      description: |
        `Bearer` with a realm, and with `error` where a token was given: `invalid_token`, or
        `insufficient_scope`, which names the `scope` if that is what is missing. Under `/raw/` a
        second field may offer `Basic`.
      required: true
      schema: {type: string, pattern: '^Bearer realm="varve"'}
    RetryAfter:
      description: Seconds. Only where trying again may help.
      schema: {type: integer, minimum: 1}
    Sandbox:
      description: With the bytes themselves, so that no browser runs them.
      schema: {type: string, const: sandbox}
    Vary:
      description: |
        For caches: `Accept` where it chooses the form, and `Origin` with `cors_origins`.
      schema: {type: string, enum: [Accept, Origin, 'Accept, Origin']}
    Close:
      description: The connection closes after this response.
      required: true
      schema: {type: string, const: close}
  schemas:
    Encoding:
      type: string
      enum: [base64, utf8, json]
      default: base64
    Base64Url:
      type: string
      pattern: '^[A-Za-z0-9_-]{2,}={0,2}$'
      examples: [dXNlci8x]
    Base64UrlOrEmpty:
      type: string
      pattern: '^([A-Za-z0-9_-]{2,}={0,2})?$'
      examples: [dXNlci8]
    Tags:
      type: string
      pattern: '^(\*|(W/)?"[!#-~]*"([ \t]*,[ \t]*(W/)?"[!#-~]*")*)$'
      examples: ['"42"', '"41-json", "42-json"', '*']
    Value:
      description: |
        As encoding says: base64 as of RFC 4648 section 4, text, or any JSON, which is kept as its exact
        text.
      examples: [QWRh]
    EncodedValue:
      if: {required: [encoding], properties: {encoding: {const: json}}}
      else: {properties: {value: {type: string}}}
    Revision:
      type: integer
      minimum: 0
      description: Strictly growing over the whole store, one for all of a batch.
    Ttl:
      type: integer
      minimum: 1
      maximum: 315360000
      description: Seconds to live.
    TtlMs:
      type: integer
      format: int64
      minimum: 1
      maximum: 315360000000
      description: Milliseconds to live; not with ttl.
    ModifiedAtMs:
      type: integer
      format: int64
      minimum: 1
      maximum: 281474976710655
      description: |
        When the value was last changed, in Unix milliseconds: the wall-clock time of its commit,
        unless the put gave another. It is the same on all nodes, and stays if only the expiry
        changes. It goes back with a clock or an import, so use revisions to order writes.
    ExpiresAtMs:
      type: integer
      format: int64
      minimum: 1
      description: The exact time in Unix milliseconds. Only there if `expires_at` is rounded.
    ExpiresAt:
      type: integer
      minimum: 1
      maximum: 253402300799
      description: |
        Unix seconds, rounded up, from which on the key is absent. Not there if it never expires. If
        the server's clock is set, the key keeps the time that it has left, and this changes. The
        maximum is the end of the year 9999, and also stands for any later time.
    OneKey:
      description: Text that is UTF-8 without NUL, or base64url; its padding may be left out.
      type: object
      properties:
        key: {type: string, minLength: 1, examples: [user/1]}
        key64: {type: string, minLength: 2, pattern: '^[A-Za-z0-9_-]+={0,2}$', examples: [AP8]}
      oneOf:
        - required: [key]
        - required: [key64]
    KeyRevision:
      allOf:
        - $ref: '#/components/schemas/OneKey'
      type: object
      required: [revision]
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
      unevaluatedProperties: false
    KeyItem:
      allOf:
        - $ref: '#/components/schemas/OneKey'
      type: object
      required: [size, revision, modified_at_ms]
      properties:
        size: {type: integer, minimum: 0, description: Bytes of the value.}
        revision: {$ref: '#/components/schemas/Revision'}
        modified_at_ms: {$ref: '#/components/schemas/ModifiedAtMs'}
        expires_at: {$ref: '#/components/schemas/ExpiresAt'}
        expires_at_ms: {$ref: '#/components/schemas/ExpiresAtMs'}
      unevaluatedProperties: false
    History:
      type: string
      pattern: '^[0-9a-f]{16}$'
      description: Revisions of different histories cannot be compared.
    Position:
      type: string
      pattern: '^([0-9a-fA-F]{16}\.)?[0-9]{1,19}$'
    Change:
      type: object
      required: [op]
      properties:
        op: {enum: [start, put, delete, delete_range, synced, progress, reset, end]}
        key: {type: string, minLength: 1}
        key64: {$ref: '#/components/schemas/Base64Url'}
        start: {type: string, minLength: 1}
        start64: {$ref: '#/components/schemas/Base64Url'}
        end: {type: string, minLength: 1}
        end64: {$ref: '#/components/schemas/Base64Url'}
        value: {$ref: '#/components/schemas/Value'}
        encoding: {$ref: '#/components/schemas/Encoding'}
        size: {type: integer, minimum: 0, description: With keys_only; bytes of the value.}
        modified_at_ms: {$ref: '#/components/schemas/ModifiedAtMs'}
        expires_at: {$ref: '#/components/schemas/ExpiresAt'}
        expires_at_ms: {$ref: '#/components/schemas/ExpiresAtMs'}
        history: {$ref: '#/components/schemas/History'}
        revision: {$ref: '#/components/schemas/Revision'}
        time_ms:
          type: integer
          format: int64
          minimum: 1
          description: |
            The wall-clock time of the commit, in Unix milliseconds, on each of its lines. The
            present keys of `initial` have none.
        more: {type: boolean, const: true, description: The line is no position.}
        code: {type: string, description: Of end and reset; that of a problem.}
      additionalProperties: false
    Changes:
      type: object
      required: [changes, history, revision]
      properties:
        changes: {type: array, items: {$ref: '#/components/schemas/Change'}}
        history: {$ref: '#/components/schemas/History'}
        revision: {$ref: '#/components/schemas/Revision'}
      additionalProperties: false
    PrefixItem:
      description: All keys that begin with it.
      type: object
      properties:
        prefix: {type: string, minLength: 1, examples: [user/]}
        prefix64: {$ref: '#/components/schemas/Base64Url'}
      oneOf:
        - required: [prefix]
        - required: [prefix64]
      additionalProperties: false
    Item:
      allOf:
        - $ref: '#/components/schemas/OneKey'
        - $ref: '#/components/schemas/EncodedValue'
      type: object
      required: [value, encoding, revision, modified_at_ms]
      properties:
        value: {$ref: '#/components/schemas/Value'}
        encoding: {$ref: '#/components/schemas/Encoding'}
        revision: {$ref: '#/components/schemas/Revision'}
        modified_at_ms: {$ref: '#/components/schemas/ModifiedAtMs'}
        expires_at: {$ref: '#/components/schemas/ExpiresAt'}
        expires_at_ms: {$ref: '#/components/schemas/ExpiresAtMs'}
      unevaluatedProperties: false
    Put:
      allOf:
        - $ref: '#/components/schemas/EncodedValue'
      type: object
      required: [value]
      properties:
        value: {$ref: '#/components/schemas/Value'}
        encoding: {$ref: '#/components/schemas/Encoding'}
        ttl: {$ref: '#/components/schemas/Ttl'}
        ttl_ms: {$ref: '#/components/schemas/TtlMs'}
      additionalProperties: false
    Page:
      type: object
      required: [items, count, truncated, revision]
      properties:
        items:
          type: array
          maxItems: 1000
          items:
            anyOf:
              - $ref: '#/components/schemas/Item'
              - $ref: '#/components/schemas/KeyItem'
              - $ref: '#/components/schemas/PrefixItem'
        count: {type: integer, minimum: 0, maximum: 1000}
        truncated:
          type: boolean
          description: The range holds more; exactly then there is a next_cursor.
        next_cursor: {type: string, minLength: 1}
        revision: {$ref: '#/components/schemas/Revision'}
      if: {properties: {truncated: {const: true}}}
      then: {required: [next_cursor]}
      else: {properties: {next_cursor: false}}
      additionalProperties: false
    StreamEnd:
      type: object
      description: The last line of a stream.
      required: [count, revision, truncated]
      properties:
        count: {type: integer, minimum: 0}
        revision: {$ref: '#/components/schemas/Revision'}
        truncated: {type: boolean, description: The limit was less than the range holds.}
        next_cursor: {type: string, minLength: 1}
        damaged:
          type: integer
          minimum: 1
          description: With skip_damaged, how many keys, blocks and files could not be read.
      additionalProperties: false
    Count:
      type: object
      description: The response with count_only=true.
      required: [count, bytes, revision]
      properties:
        count: {type: integer, minimum: 0}
        bytes: {type: integer, minimum: 0, description: 'Of the keys and values, uncompressed.'}
        revision: {$ref: '#/components/schemas/Revision'}
      additionalProperties: false
    Batch:
      type: object
      required: [ops]
      properties:
        ops:
          type: array
          minItems: 1
          maxItems: 10000
          items:
            oneOf:
              - $ref: '#/components/schemas/PutOp'
              - $ref: '#/components/schemas/AddOp'
              - $ref: '#/components/schemas/TouchOp'
              - $ref: '#/components/schemas/DeleteOp'
              - $ref: '#/components/schemas/DeleteRangeOp'
              - $ref: '#/components/schemas/GetOp'
              - $ref: '#/components/schemas/CheckOp'
              - $ref: '#/components/schemas/CheckValueOp'
      additionalProperties: false
    PutOp:
      allOf:
        - $ref: '#/components/schemas/OneKey'
        - $ref: '#/components/schemas/EncodedValue'
      type: object
      required: [op, value]
      properties:
        op: {const: put}
        modified_at_ms: {$ref: '#/components/schemas/ModifiedAtMs'}
        value: {$ref: '#/components/schemas/Value'}
        encoding: {$ref: '#/components/schemas/Encoding'}
        ttl: {$ref: '#/components/schemas/Ttl'}
        ttl_ms: {$ref: '#/components/schemas/TtlMs'}
      unevaluatedProperties: false
    AddOp:
      allOf:
        - $ref: '#/components/schemas/OneKey'
      type: object
      required: [op]
      properties:
        op: {const: add}
        by: {type: integer, format: int64, default: 1}
        ttl: {$ref: '#/components/schemas/Ttl'}
        ttl_ms: {$ref: '#/components/schemas/TtlMs'}
      unevaluatedProperties: false
    TouchOp:
      allOf:
        - $ref: '#/components/schemas/OneKey'
      type: object
      required: [op]
      properties:
        op: {const: touch}
        ttl: {$ref: '#/components/schemas/Ttl'}
        ttl_ms: {$ref: '#/components/schemas/TtlMs'}
      unevaluatedProperties: false
    DeleteOp:
      allOf:
        - $ref: '#/components/schemas/OneKey'
      type: object
      required: [op]
      properties:
        op: {const: delete}
      unevaluatedProperties: false
    DeleteRangeOp:
      type: object
      description: A prefix, or a start (inclusive) and an end (exclusive); each as text or base64url.
      required: [op]
      properties:
        op: {const: delete_range}
        prefix: {type: string, minLength: 1}
        prefix64: {$ref: '#/components/schemas/Base64Url'}
        start: {type: string, minLength: 1}
        start64: {$ref: '#/components/schemas/Base64Url'}
        end: {type: string, minLength: 1}
        end64: {$ref: '#/components/schemas/Base64Url'}
      minProperties: 2
      maxProperties: 3
      additionalProperties: false
    GetOp:
      allOf:
        - $ref: '#/components/schemas/OneKey'
      type: object
      required: [op]
      properties:
        op: {const: get}
        encoding: {$ref: '#/components/schemas/Encoding'}
      unevaluatedProperties: false
    CheckOp:
      allOf:
        - $ref: '#/components/schemas/OneKey'
      type: object
      required: [op, revision]
      properties:
        op: {const: check}
        revision: {type: integer, minimum: 0, description: 0 is an absent key.}
      unevaluatedProperties: false
    CheckValueOp:
      allOf:
        - $ref: '#/components/schemas/OneKey'
        - $ref: '#/components/schemas/EncodedValue'
      type: object
      required: [op, value]
      properties:
        op: {const: check}
        value: {$ref: '#/components/schemas/Value'}
        encoding: {$ref: '#/components/schemas/Encoding'}
      unevaluatedProperties: false
    BatchResult:
      type: object
      required: [revision, results]
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        results:
          type: array
          items:
            oneOf:
              - type: object
                required: [op]
                properties:
                  op: {enum: [put, touch, delete, delete_range, check]}
                additionalProperties: false
              - type: object
                required: [op, value, encoding]
                properties:
                  op: {const: add}
                  value: {type: string, pattern: '^-?[0-9]+$', description: The sum.}
                  encoding: {const: utf8}
                  expires_at: {$ref: '#/components/schemas/ExpiresAt'}
                  expires_at_ms: {$ref: '#/components/schemas/ExpiresAtMs'}
                additionalProperties: false
              - type: object
                required: [op, found]
                properties:
                  op: {const: get}
                  found: {const: false}
                additionalProperties: false
              - type: object
                required: [op, found, value, encoding, revision]
                properties:
                  op: {const: get}
                  found: {const: true}
                  value: {$ref: '#/components/schemas/Value'}
                  encoding: {$ref: '#/components/schemas/Encoding'}
                  revision: {$ref: '#/components/schemas/Revision'}
                  modified_at_ms: {$ref: '#/components/schemas/ModifiedAtMs'}
                  expires_at: {$ref: '#/components/schemas/ExpiresAt'}
                  expires_at_ms: {$ref: '#/components/schemas/ExpiresAtMs'}
                additionalProperties: false
      additionalProperties: false
    Health:
      type: object
      required: [status]
      properties:
        status: {enum: [ok, damaged, recovering, cut_off, failed, draining, read_only, no_space, stalled]}
        reason: {type: string, minLength: 1, description: Not with ok.}
        slots:
          type: string
          description: In a sharded store, which slots have two owners or none, or are not confirmed.
      additionalProperties: false
    NodeState:
      description: A node is `failed` if it has closed its store, and only its etcd runs.
      enum: [joining, fetching, catching_up, ready, cut_off, failed]
    Cluster:
      type: object
      required: [cluster, node, url, state, can_lose, nodes, etcd]
      properties:
        cluster: {type: string}
        node: {type: string}
        url: {type: string, description: Where other nodes reach this one.}
        reason: {type: string, description: 'Why this node is not ready, and the next step.'}
        can_lose:
          type: integer
          description: How many machines may fail without stopping the cluster or losing data.
        format: {type: integer, description: 'The format that the cluster writes, once it is known.'}
        etcd: {$ref: '#/components/schemas/Etcd'}
        resp: {type: string, description: 'Where Redis clients reach this node, if they can.'}
        state: {$ref: '#/components/schemas/NodeState'}
        history: {type: string, description: As in /stats. Left out until the store is open.}
        revision: {type: integer, description: Left out until the store is open.}
        store_bytes:
          type: integer
          description: About how much a joining node has to fetch. Left out until the store is open.
        nodes:
          type: array
          items:
            type: object
            required: [name, url, state, version, synced_version, seen_ms, release, newest_format]
            properties:
              name: {type: string}
              url: {type: string}
              resp: {type: string}
              state: {$ref: '#/components/schemas/NodeState'}
              version: {type: integer, description: The last entry of etcd's log that it has applied.}
              synced_version: {type: integer, description: The last one that is on its disk.}
              seen_ms: {type: integer, description: How long ago this node last saw a sign of it.}
              release: {type: string, description: The version of its varved.}
              newest_format: {type: integer, description: The newest format that it reads.}
              member_id: {type: string, description: 'Its own member of etcd, or the nearest one.'}
              differs_in:
                type: array
                items: {type: string}
                description: The settings in which it differs from this node, if there are any.
              lacks_managed_tokens: {const: true, description: 'It runs 0.1.0, and refuses them.'}
            additionalProperties: false
        setting_digests:
          type: object
          additionalProperties: {type: integer}
          description: A checksum of each setting that should be the same on all nodes.
        token_list: {type: string, description: 'For the scope peer, the list of managed tokens.'}
        groups_down:
          type: array
          items: {type: string}
          description: In a sharded store, the groups in which this node finds no healthy node.
      additionalProperties: false
    Etcd:
      description: The members of etcd, as this node reaches them.
      type: object
      required: [is_child, has_quorum, members]
      properties:
        is_child: {type: boolean, description: Whether this node runs its own etcd.}
        cluster_id: {type: string, description: Left out while the node is in no cluster.}
        member_id: {type: string, description: 'Its own member, or the nearest one.'}
        has_quorum: {type: boolean}
        members:
          type: array
          items:
            type: object
            required: [id, name, peer_url, state, votes, release]
            properties:
              id: {type: string}
              name: {type: string}
              peer_url: {type: string}
              state: {enum: [unknown, down, no_leader, learner, follower, leader]}
              votes: {type: boolean}
              release: {type: string, description: The version of etcd; empty if it is not known.}
            additionalProperties: false
        alarm: {enum: [NOSPACE, CORRUPT]}
        foreign_url: {type: string, description: A node in another cluster of the same name.}
        problem: {type: string, description: What this node's own member waits for.}
      additionalProperties: false
    SlotMap:
      type: object
      required: [groups, slots]
      properties:
        groups:
          description: The nodes of each group, by its name.
          type: object
          minProperties: 1
          maxProperties: 32
          additionalProperties:
            type: array
            minItems: 1
            maxItems: 16
            items:
              type: object
              required: [url]
              properties:
                url: {type: string, maxLength: 159, pattern: '^https?://'}
                resp: {type: string, maxLength: 159, description: The host and port for Redis clients.}
              additionalProperties: false
        slots:
          description: Runs of slots as [first, last, group]. Each slot is in exactly one.
          type: array
          maxItems: 1024
          items: {type: array, minItems: 3, maxItems: 3, items: {type: [integer, string]}}
        unconfirmed:
          description: |
            The slots, as in `0-99,200-299`, that this group claims by a restored map. It does not serve
            them until it knows that no other group has them.
          type: string
        move:
          description: The move in which this group takes part.
          type: object
          required: [id, slots, from, to, phase]
          properties:
            progress:
              description: Written by the node of this group that does the work.
              type: object
              required: [driver, keys, bytes]
              properties:
                driver: {type: string, description: The name of that node.}
                keys: {type: integer, minimum: 0, description: Copied so far.}
                bytes: {type: integer, minimum: 0, description: Copied so far.}
                problem: {type: string, description: Why the move is stuck.}
                resume:
                  description: Where the next node continues. Only for a token with the scope `peer`.
                  type: object
                  properties:
                    position: {type: string}
                    after64: {type: string}
            id: {type: string, pattern: '^[a-z0-9-]{1,64}$'}
            slots: {type: array, minItems: 2, maxItems: 2, items: {type: integer}}
            from: {type: string}
            to: {type: string}
            phase:
              description: The target is `importing`; the source goes through the others.
              enum: [copying, frozen, given, importing]
            above: {type: integer, description: The target's revision is raised beyond this one.}
          additionalProperties: false
      additionalProperties: false
    Checkpoint:
      type: object
      required: [id, files]
      properties:
        id: {type: string}
        path: {type: string, description: Only of a backup.}
        files:
          type: array
          items:
            type: object
            required: [name, bytes, crc32c]
            properties:
              name: {type: string}
              bytes: {type: integer}
              crc32c: {type: integer}
            additionalProperties: false
      additionalProperties: false
    Job:
      type: object
      required: [status]
      properties:
        status: {enum: [started, done]}
      additionalProperties: false
    BackupName:
      type: object
      required: [name]
      properties:
        name: &backupName
          type: string
          pattern: '^(?!\.)(?!.*\.partial$)(?!(ls|get|rm|to)$)[A-Za-z0-9._:+-]{1,64}$'
        salvage:
          type: boolean
          default: false
          description: |
            Backs up a store with damaged tables, too. What is damaged is copied as far as it can be
            read; without this the response is a 500 (`corruption`).
      additionalProperties: false
    Backup:
      type: object
      required: [name, history, revision, files, bytes]
      properties:
        name: *backupName
        history: {type: string, pattern: '^[0-9a-f]{16}$'}
        revision:
          type: integer
          minimum: 0
          description: All commits up to this one are in it, and none after it.
        files: {type: integer, minimum: 1}
        bytes: {type: integer, minimum: 1}
        tables_damaged:
          type: integer
          minimum: 1
          description: With `salvage`, if there are any. Reads of their damaged parts fail after a restore.
      additionalProperties: false
    Backups:
      type: object
      required: [backups]
      properties:
        backups:
          type: array
          items:
            type: object
            required: [name]
            properties:
              name: {type: string}
              created_at: {type: integer, description: Unix seconds.}
              revision: {type: integer}
              files: {type: integer}
              bytes: {type: integer}
              unreadable: {const: true, description: In place of the figures; the server log says why.}
    Losses:
      type: object
      required: [discarded, losses]
      properties:
        discarded: {type: boolean}
        losses:
          type: array
          items: {$ref: '#/components/schemas/Loss'}
      additionalProperties: false
    Loss:
      type: object
      description: A damaged part of a table. All bounds are inclusive.
      required: [table, first_key, last_key, first_key64, last_key64, first_revision, last_revision,
                 keys_deleted]
      properties:
        table: {type: integer, minimum: 1, description: The number in the name of the file.}
        first_key: {type: string, description: For people; first_key64 has the exact bytes.}
        last_key: {type: string}
        first_key64: {$ref: '#/components/schemas/Base64UrlOrEmpty'}
        last_key64: {$ref: '#/components/schemas/Base64UrlOrEmpty'}
        first_revision: {type: integer, minimum: 0}
        last_revision: {type: integer, minimum: 0}
        keys_deleted:
          type: integer
          minimum: 0
          description: The keys between the bounds whose older values go too.
      additionalProperties: false
    Token:
      type: object
      required: [name, scopes, prefix64]
      properties:
        name: {type: string, description: As in the token file and the log.}
        scopes: {type: array, items: {enum: [read, write, admin, backup, peer]}}
        prefix64:
          $ref: '#/components/schemas/Base64UrlOrEmpty'
          description: The token opens only keys that begin with it; empty for all keys.
      additionalProperties: false
    Tokens:
      type: object
      required: [version, tokens]
      properties:
        version: {type: integer, description: Grows with each change of the managed tokens.}
        tokens:
          type: array
          items:
            type: object
            required: [name, scopes, prefix64, source]
            properties:
              name: {type: string}
              scopes: {type: array, items: {enum: [read, write, admin, backup, peer]}}
              prefix64: {$ref: '#/components/schemas/Base64UrlOrEmpty'}
              source: {enum: [managed, token_file, secret]}
            additionalProperties: false
      additionalProperties: false
    NewToken:
      type: object
      required: [name, scopes]
      properties:
        name: {type: string, pattern: '^[A-Za-z0-9._-]{1,63}$'}
        scopes:
          type: array
          minItems: 1
          uniqueItems: true
          items: {enum: [read, write, admin, backup]}
        prefix:
          type: string
          minLength: 1
          description: At most 256 bytes. Not with admin or backup, nor with prefix64.
        prefix64: {$ref: '#/components/schemas/Base64Url'}
      additionalProperties: false
    TokenChange:
      type: object
      required: [unconfirmed]
      properties:
        token: {type: string, description: The token that was created.}
        added: {type: array, items: {type: string}, description: The new names of an import.}
        unconfirmed:
          type: array
          items: {type: string}
          description: Nodes that have not responded. Each gets the change before its next write.
      additionalProperties: false
    Version:
      type: object
      required: [name, version, format_version, build]
      properties:
        name: {const: varve}
        version: {type: string, pattern: '^[0-9]+\.[0-9]+\.[0-9]+$'}
        format_version: {type: integer, minimum: 1}
        build: {type: object, additionalProperties: {type: string}}
      additionalProperties: false
    Stats:
      type: object
      description: |
        What the store counts is left out while it is being recovered. `GET /metrics` has the same
        numbers, each with a line that explains it. Members that are not listed here are numbers.
      required: [server, config, ops]
      properties:
        server:
          type: object
          description: The process and its connections.
          required: [version]
          properties:
            version: {type: string}
            auth_failures:
              type: object
              description: Requests that were not let in, by reason.
              additionalProperties: {type: integer}
            waiting:
              type: object
              description: Subscribers and waiting reads, now and those refused or lost.
              additionalProperties: {type: integer}
            scans:
              type: object
              description: Scans of a whole range, now and those given up, by reason.
              additionalProperties: {type: integer}
          additionalProperties: true
        config:
          type: object
          description: The settings in force, by name. A duration is also listed with `_ms` added.
          additionalProperties: {type: string}
        ops:
          type: object
          description: HTTP requests on data, and the time that they took.
          additionalProperties: {$ref: '#/components/schemas/Latency'}
        store:
          type: object
          description: Operations on the store.
          required: [state, revision, history]
          properties:
            state: {enum: [ok, read_only, no_space]}
            history:
              type: string
              pattern: ^[0-9a-f]{16}$
              description: |
                Random, of a new store and of one that comes out of a backup. While it is the same,
                revisions are of the same line of commits.
            clock_offset_seconds:
              type: number
              description: |
                How far the clock that decides expiry is ahead of the wall clock, after that was
                set back; negative after it was set ahead by more than a day. Keys keep the time to
                live that they have left.
          additionalProperties: true
        recovery:
          type: object
          description: What the last open found and did.
          additionalProperties: {type: number}
        memory:
          type: object
          description: The memory budget, and what counts against it by kind.
          required: [budget_bytes, used_bytes]
          additionalProperties: {type: number}
        cluster:
          type: object
          description: Only in a cluster. This node's work on the log.
          additionalProperties: {type: number}
        memtable:
          type: object
          description: What is in memory only, beside the log.
          additionalProperties: {type: number}
        wal:
          type: object
          description: The log.
          properties:
            sync: {$ref: '#/components/schemas/Latency'}
            group: {$ref: '#/components/schemas/Latency'}
          additionalProperties: true
        levels:
          type: array
          description: The table files, by level.
          items: {type: object, required: [level], additionalProperties: {type: number}}
        compaction:
          type: object
          description: Flushes and compactions.
          properties:
            flush: {$ref: '#/components/schemas/Latency'}
            compaction: {$ref: '#/components/schemas/Latency'}
            by_reason:
              type: array
              description: Compactions by output level and reason, without those that only moved tables.
              items:
                type: object
                required: [level, reason, count, bytes_read, bytes_written, seconds]
                properties:
                  level: {type: integer}
                  reason: {enum: [level0, runs, share, size, garbage, idle, manual]}
                  count: {type: integer}
                  bytes_read: {type: integer}
                  bytes_written: {type: integer}
                  seconds: {type: number}
                additionalProperties: false
          additionalProperties: true
        amplification:
          type: object
          description: |
            `write`, `write_with_wal`: bytes written for each that came in, without the log and with
            it. `read`: blocks read from files by a get or seek; `runs_per_get`, `blocks_per_get`:
            runs asked and data blocks searched by a get. `live_bytes_estimate`: the bytes of tables
            that a full compaction would leave, estimated from a sample; deletes and expiry show
            after some 20 seconds. `space`: the bytes of all tables, divided by that estimate.
          additionalProperties: {type: number}
        bloom:
          type: object
          description: The filters of the table files.
          additionalProperties: {type: number}
        index:
          type: object
          description: What reading in table files took.
          additionalProperties: {type: number}
        cache:
          type: object
          description: The block cache.
          additionalProperties: {type: number}
        stalls:
          type: object
          description: Write stalls and slowdowns.
          properties:
            state: {enum: [none, slowed, stopped]}
            cause: {enum: [nothing, level0, memtables, tiers, memory]}
          additionalProperties: true
        disk:
          type: object
          description: What the store takes.
          additionalProperties: {type: number}
    Latency:
      type: object
      description: Microseconds.
      required: [count, p50_us, p95_us, p99_us, p999_us, max_us]
      additionalProperties: {type: integer, minimum: 0}
    Problem:
      type: object
      required: [type, title, status, detail, instance, code]
      properties:
        type: {type: string, pattern: '^/errors/[a-z-]+$'}
        title: {type: string, minLength: 1}
        status: {type: integer, minimum: 400, maximum: 599}
        detail: {type: string, minLength: 1}
        instance: {type: string, pattern: '^urn:varve:request:'}
        code:
          description: For programs; each status has its own.
          enum:
            - invalid_request
            - invalid_key
            - invalid_parameter
            - invalid_cursor
            - invalid_json
            - invalid_body
            - bad_framing
            - unsupported_header
            - digest_mismatch
            - cross_slot
            - needs_group
            - unauthorized
            - invalid_token
            - insufficient_scope
            - foreign_origin
            - not_found
            - no_such_path
            - method_not_allowed
            - not_acceptable
            - conflict
            - no_backup_dir
            - lock_not_held
            - not_a_number
            - wrong_move
            - history_gone
            - history_changed
            - length_required
            - precondition_failed
            - body_too_large
            - value_too_large
            - batch_too_large
            - result_too_large
            - reads_too_large
            - target_too_long
            - unsupported_media_type
            - unsupported_encoding
            - range_not_satisfiable
            - expectation_failed
            - unknown_host
            - wrong_group
            - precondition_required
            - header_too_large
            - internal
            - io_error
            - corruption
            - busy
            - out_of_memory
            - out_of_files
            - too_many_connections
            - recovering
            - no_quorum
            - slot_moving
            - group_unavailable
            - draining
            - read_only
            - outcome_unknown
            - backup_failed
            - no_space
        limit: {type: integer, description: With a 413 or 414 and some 400.}
        actual: {type: integer, description: What went over the limit.}
        allow: {type: string, description: With a 405; also the Allow field.}
        slot: {type: integer, minimum: 0, maximum: 16383, description: 'Of a 421, if it is for a key.'}
        committed:
          description: Of a range deletion that has reached only some groups, those that have done it.
          type: array
          items: {type: string}
        group: {type: string, description: 'Of a 421: where to go. Of `needs_group`: this group.'}
        urls:
          description: Of a 421, the nodes of that group; healthy ones first.
          type: array
          items: {type: string}
        current_revision:
          type: integer
          description: With a 412 of a single key; 0 is an absent one.
        history: {$ref: '#/components/schemas/History'}
        oldest_revision: {type: integer, description: With a 410; the earliest position.}
        failed_ops:
          type: array
          description: With a 412 of a batch, the checks that do not hold.
          items:
            type: object
            required: [index, current_revision]
            properties:
              index: {type: integer, minimum: 0, description: In ops.}
              current_revision: {type: integer, minimum: 0}
            additionalProperties: false
        errors:
          type: array
          description: What is wrong with a JSON body; at most 20 entries.
          maxItems: 20
          items:
            type: object
            required: [pointer, detail]
            properties:
              pointer: {type: string, description: A JSON pointer (RFC 6901) into the body.}
              detail: {type: string}
            additionalProperties: false
      additionalProperties: false
  responses:
    NotModified:
      description: If-None-Match names the current ETag.
      headers:
        ETag: {$ref: '#/components/headers/ETag'}
        X-Varve-Revision: {$ref: '#/components/headers/Revision'}
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
        Vary: {$ref: '#/components/headers/Vary'}
    BadRequest:
      description: The request is malformed. Only bad_framing closes.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            invalid_request: &invalidRequest
              value:
                type: /errors/invalid-request
                title: The request is malformed
                status: 400
                detail: 'If-Match: entity tags must be quoted, such as "42"'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: invalid_request
            cross_slot:
              value:
                type: /errors/cross-slot
                title: The keys belong to several slots
                status: 400
                detail: give the keys one tag, as in {user1}/name, or add group=NAME
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: cross_slot
            needs_group:
              value:
                type: /errors/needs-group
                title: The range spans several groups
                status: 400
                detail: use a prefix with a whole tag, or ask each group with group=NAME
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: needs_group
                group: a
            invalid_key: &invalidKey
              value:
                type: /errors/invalid-key
                title: The key is not valid
                status: 400
                detail: the key is empty
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: invalid_key
            invalid_parameter: &invalidParameter
              value:
                type: /errors/invalid-parameter
                title: A query parameter is not valid
                status: 400
                detail: '"limit" is a whole number from 1 to 1000'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: invalid_parameter
            invalid_cursor: &invalidCursor
              value:
                type: /errors/invalid-cursor
                title: The cursor is not valid here
                status: 400
                detail: the cursor is damaged
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: invalid_cursor
            invalid_json: &invalidJson
              value:
                type: /errors/invalid-json
                title: The body is not valid JSON
                status: 400
                detail: 'line 1, column 8: unexpected token'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: invalid_json
            invalid_body: &invalidBody
              value:
                type: /errors/invalid-body
                title: The body is not valid for this request
                status: 400
                detail: '/value: is not base64'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: invalid_body
                errors: [{pointer: /value, detail: is not base64}]
            bad_framing: &badFraming
              value:
                type: /errors/bad-framing
                title: 'The request''s header violates HTTP'
                status: 400
                detail: Content-Length occurs twice
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: bad_framing
            unsupported_header: &unsupportedHeader
              value:
                type: /errors/unsupported-header
                title: A header field is not supported
                status: 400
                detail: 'Content-Range: partial writes are not supported; send the whole value without this field'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: unsupported_header
            digest_mismatch: &digestMismatch
              value:
                type: /errors/digest-mismatch
                title: The body does not match its digest
                status: 400
                detail: Content-MD5 is of another body; nothing was done
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: digest_mismatch
    Unauthorized:
      description: No token, or one that is not known. Closes if the request has a body.
      headers:
        WWW-Authenticate: {$ref: '#/components/headers/Challenge'}
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            unauthorized: &unauthorized
              value:
                type: /errors/unauthorized
                title: A token is needed
                status: 401
                detail: 'send Authorization: Bearer with a token, or Basic with it as the password'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: unauthorized
            invalid_token: &invalidToken
              value:
                type: /errors/invalid-token
                title: The token is unknown
                status: 401
                detail: the token is unknown
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: invalid_token
    Forbidden:
      description: |
        The token lacks the scope, or is for another prefix. Closes if the request has a body, but for
        a batch's.
      headers:
        WWW-Authenticate: {$ref: '#/components/headers/Challenge'}
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            insufficient_scope: &insufficientScope
              value:
                type: /errors/insufficient-scope
                title: The token does not allow this
                status: 403
                detail: this needs a token with the scope write
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: insufficient_scope
    NotFound:
      description: There is no such key.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            not_found: &notFound
              value:
                type: /errors/not-found
                title: There is no such key
                status: 404
                detail: not found
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: not_found
    NotAcceptable:
      description: Accept takes none of the forms that there are.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            not_acceptable: &notAcceptable
              value:
                type: /errors/not-acceptable
                title: No representation satisfies Accept
                status: 406
                detail: 'this response is only available as application/json, application/octet-stream'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: not_acceptable
    WrongMove:
      description: The group's map has no move with this id.
      x-sharded: true
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            wrong_move:
              value:
                type: /errors/wrong-move
                title: The request is not part of this group's move
                status: 409
                detail: the group's map has no move with this id
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: wrong_move
    WrongGroup:
      description: |
        The slot is that of another group, and the request has `X-Varve-Forward: no` or names a group.
        Nothing was written.
      x-sharded: true
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            wrong_group:
              value:
                type: /errors/wrong-group
                title: The request is for another group
                status: 421
                detail: this is group a; send the request to group b
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: wrong_group
                slot: 12182
                group: b
                urls: ['https://b1.example:7070']
    ConditionRequired:
      description: The request names no single map that it replaces.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            precondition_required:
              value:
                type: /errors/precondition-required
                title: A condition is missing
                status: 428
                detail: 'send If-Match with the ETag of /cluster/slots, or for the first map If-None-Match: *'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: precondition_required
    LockNotHeld:
      description: The key's lock is absent, or has another ID.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            lock_not_held:
              value:
                type: /errors/lock-not-held
                title: The lock does not have this ID
                status: 409
                detail: the key is not locked with this ID; nothing was written
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: lock_not_held
    OutsideValue:
      description: The range begins at or behind the end of the value.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
        Content-Range: {required: true, schema: {type: string, pattern: '^bytes \*/\d+$'}}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            range_not_satisfiable:
              value:
                type: /errors/range-not-satisfiable
                title: The range is outside the value
                status: 416
                detail: the value has 3 bytes
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: range_not_satisfiable
    NotANumber:
      description: An add has found a value that is no decimal integer, or would overflow.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            not_a_number:
              value:
                type: /errors/not-a-number
                title: The sum is not a 64-bit integer
                status: 409
                detail: '/ops/0: the sum would overflow; nothing was applied'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: not_a_number
    NoBackup:
      description: There is no such backup, or no such file in it.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            not_found: *notFound
    BackupConflict:
      description: The name or the backup is in use, or the server has no folder for backups.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            conflict:
              value:
                type: /errors/conflict
                title: The resource already exists
                status: 409
                detail: a backup with this name exists
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: conflict
            no_backup_dir:
              value:
                type: /errors/no-backup-dir
                title: No folder for backups is configured
                status: 409
                detail: >-
                  no folder for backups is configured: create one, and start varved with backup_dir
                  set to it
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: no_backup_dir
    NoConsole:
      description: The setting `console` is false, or there is no such file.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            no_such_path:
              value:
                type: /errors/no-such-path
                title: There is no such path
                status: 404
                detail: the setting console is false
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: no_such_path
    NotInCluster:
      description: The server is a single node, or there is no such node, map, checkpoint or file.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            no_such_path:
              value:
                type: /errors/no-such-path
                title: There is no such path
                status: 404
                detail: this server is a single node, and belongs to no cluster
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: no_such_path
            not_found: *notFound
    ClusterRefuses:
      description: The cluster is not in a state that allows this. The detail says why.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            conflict:
              value:
                type: /errors/conflict
                title: The resource already exists
                status: 409
                detail: a node does not remove itself; ask another one that is ready
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: conflict
    TokensRefused:
      description: |
        The server has no authentication, the name exists, the token is not a managed one, the list
        is full, or a node runs 0.1.0. Nothing has changed.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            conflict:
              value:
                type: /errors/conflict
                title: The resource already exists
                status: 409
                detail: 'shop: a token of this name exists; choose another name'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: conflict
    Gone:
      description: |
        The position cannot be followed from. `history_gone`: its log is no longer kept.
        `history_changed`: the client has seen commits that this store does not have, or the slots
        of a sharded store have moved since.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            history_gone:
              value:
                type: /errors/history-gone
                title: These changes are no longer kept
                status: 410
                detail: the changes after this position cannot be sent; begin again with initial=true
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: history_gone
                history: 9f3c2a51d0b7e846
                oldest_revision: 1100
            history_changed:
              value:
                type: /errors/history-changed
                title: The position belongs to another store
                status: 410
                detail: the changes after this position cannot be sent; begin again with initial=true
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: history_changed
                history: 9f3c2a51d0b7e846
                oldest_revision: 1100
    LengthRequired:
      description: Neither Content-Length nor chunks.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            length_required: &lengthRequired
              value:
                type: /errors/length-required
                title: 'The body''s length is missing'
                status: 411
                detail: 'the request has no body; if the body is empty, send Content-Length: 0'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: length_required
    PreconditionFailed:
      description: The condition does not hold. Nothing was written, or read.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            precondition_failed: &preconditionFailed
              value:
                type: /errors/precondition-failed
                title: A condition does not hold
                status: 412
                detail: If-Match or If-None-Match precondition failed; nothing was written
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: precondition_failed
                current_revision: 43
    ChecksFailed:
      description: Checks do not hold. Nothing was applied.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            precondition_failed:
              value:
                type: /errors/precondition-failed
                title: A condition does not hold
                status: 412
                detail: a check in the batch failed; nothing was applied
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: precondition_failed
                failed_ops: [{index: 1, current_revision: 9}]
    BodyTooLarge:
      description: A body, even where none is read, is over the limit.
      headers:
        Connection: {$ref: '#/components/headers/Close'}
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            body_too_large: &bodyTooLarge
              value:
                type: /errors/body-too-large
                title: The body is too large
                status: 413
                detail: the body has 40000000 bytes; the limit is 33554432
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: body_too_large
                limit: 33554432
                actual: 40000000
    ValueTooLarge:
      description: The body or the value is over the limit.
      headers:
        Connection: {$ref: '#/components/headers/Close'}
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            body_too_large: *bodyTooLarge
            value_too_large: &valueTooLarge
              value:
                type: /errors/value-too-large
                title: The value is too large
                status: 413
                detail: the value has 16777217 bytes; the limit is 16777216
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: value_too_large
                limit: 16777216
                actual: 16777217
    BatchTooLarge:
      description: |
        The body, a value, the batch or its response is over the limit. Nothing was applied.
      headers:
        Connection: {$ref: '#/components/headers/Close'}
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            body_too_large: *bodyTooLarge
            value_too_large: *valueTooLarge
            batch_too_large: &batchTooLarge
              value:
                type: /errors/batch-too-large
                title: The batch is too large
                status: 413
                detail: the batch has more than 10000 operations
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: batch_too_large
                limit: 10000
                actual: 10001
            result_too_large: &resultTooLarge
              value:
                type: /errors/result-too-large
                title: The response would be too large
                status: 413
                detail: the response would be too large; nothing was applied
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: result_too_large
                limit: 33554432
            reads_too_large: &readsTooLarge
              value:
                type: /errors/reads-too-large
                title: The batch reads too much
                status: 413
                detail: the total size of the values that the batch has to read is too large; nothing was applied
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: reads_too_large
                limit: 268435456
    TargetTooLong:
      description: The request target is over 15 KiB.
      headers:
        Connection: {$ref: '#/components/headers/Close'}
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            target_too_long: &targetTooLong
              value:
                type: /errors/target-too-long
                title: The request target is too long
                status: 414
                detail: the request target is longer than 15360 bytes
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: target_too_long
                limit: 15360
                actual: 15361
    UnsupportedMediaType:
      description: The body's Content-Type or Content-Encoding is none that this takes.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            unsupported_media_type: &unsupportedMediaType
              value:
                type: /errors/unsupported-media-type
                title: 'The body''s media type is not supported'
                status: 415
                detail: '"text/plain" is not supported; send application/json'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: unsupported_media_type
            unsupported_encoding: &unsupportedEncoding
              value:
                type: /errors/unsupported-encoding
                title: 'The body''s content coding is not supported'
                status: 415
                detail: 'Content-Encoding: send the body without a content coding'
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: unsupported_encoding
    HeaderTooLarge:
      description: The header is over 16 KiB.
      headers:
        Connection: {$ref: '#/components/headers/Close'}
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            header_too_large: &headerTooLarge
              value:
                type: /errors/header-too-large
                title: The header is too large
                status: 431
                detail: the header is larger than 16384 bytes
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: header_too_large
                limit: 16384
                actual: 17000
    Failed:
      description: The server or its disk failed. Stored data that is damaged is never a 404.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            internal: &internal
              value:
                type: /errors/internal
                title: The request failed inside the server
                status: 500
                detail: a newer or unknown format
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: internal
            io_error: &ioError
              value:
                type: /errors/io-error
                title: Reading or writing the store failed
                status: 500
                detail: input/output error
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: io_error
            corruption: &corruption
              value:
                type: /errors/corruption
                title: Stored data is damaged
                status: 500
                detail: a store file is damaged (see the server log); other keys can be read
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: corruption
    TooManyConnections:
      description: Over the limit of connections, or the token's share of them.
      headers:
        Retry-After: {$ref: '#/components/headers/RetryAfter'}
        Connection: {$ref: '#/components/headers/Close'}
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            too_many_connections: &tooManyConnections
              value:
                type: /errors/too-many-connections
                title: Too many connections
                status: 503
                detail: the limit of 4096 connections is reached
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: too_many_connections
    Unavailable:
      description: |
        Not now: try again after Retry-After.
      headers:
        Retry-After: {$ref: '#/components/headers/RetryAfter'}
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            busy: &busy
              value:
                type: /errors/busy
                title: The store is busy
                status: 503
                detail: the memory limit for request bodies (bodies_in_flight_bytes) is reached
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: busy
            slot_moving: &slotMoving
              value:
                type: /errors/slot-moving
                title: The slot is being moved
                status: 503
                detail: the key's slot is still being moved; nothing was written, so try again
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: slot_moving
            group_unavailable:
              value:
                type: /errors/group-unavailable
                title: A group does not serve its keys
                status: 503
                detail: this node knows no group that serves the slot; see /health
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: group_unavailable
            out_of_memory: &outOfMemory
              value:
                type: /errors/out-of-memory
                title: The server is out of memory
                status: 503
                detail: out of memory
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: out_of_memory
            out_of_files: &outOfFiles
              value:
                type: /errors/out-of-files
                title: The server is out of file descriptors
                status: 503
                detail: out of file descriptors
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: out_of_files
            too_many_connections: *tooManyConnections
            recovering: &recovering
              value:
                type: /errors/recovering
                title: The store is being recovered
                status: 503
                detail: the store is being opened; see /health
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: recovering
            no_quorum: &noQuorum
              value:
                type: /errors/no-quorum
                title: The node cannot reach its cluster
                status: 503
                detail: no quorum
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: no_quorum
            draining: &draining
              value:
                type: /errors/draining
                title: The server is shutting down
                status: 503
                detail: the operation was cancelled
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: draining
    WriteUnavailable:
      description: |
        busy, out_of_memory, out_of_files, too_many_connections, recovering, no_quorum and draining:
        it did not happen, try again after Retry-After. read_only: it did not happen.
        outcome_unknown: it may or may not have happened.
      headers:
        Retry-After: {$ref: '#/components/headers/RetryAfter'}
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            busy: *busy
            out_of_memory: *outOfMemory
            out_of_files: *outOfFiles
            too_many_connections: *tooManyConnections
            recovering: *recovering
            no_quorum: *noQuorum
            draining: *draining
            read_only: &readOnly
              value:
                type: /errors/read-only
                title: The store is read-only
                status: 503
                detail: the store is read-only
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: read_only
            outcome_unknown: &outcomeUnknown
              value:
                type: /errors/outcome-unknown
                title: The write may or may not have happened
                status: 503
                detail: the write may or may not have happened
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: outcome_unknown
    BackupUnavailable:
      description: |
        As for writes; backup_failed: the folder for backups cannot be used, and the server log says why.
      headers:
        Retry-After: {$ref: '#/components/headers/RetryAfter'}
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            busy: *busy
            out_of_memory: *outOfMemory
            out_of_files: *outOfFiles
            too_many_connections: *tooManyConnections
            recovering: *recovering
            no_quorum: *noQuorum
            draining: *draining
            read_only: *readOnly
            outcome_unknown: *outcomeUnknown
            backup_failed:
              value:
                type: /errors/backup-failed
                title: The backup could not be made
                status: 503
                detail: the folder for backups cannot be used; the server log says why
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: backup_failed
    NoSpace:
      description: The disk is full, or a cache is above its size. Reads and deletes still work.
      headers:
        X-Request-Id: {$ref: '#/components/headers/RequestId'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          examples:
            no_space: &noSpace
              value:
                type: /errors/no-space
                title: There is no room for the write
                status: 507
                detail: the server is out of disk space; deletes still work, and /health says more
                instance: urn:varve:request:5f0c3a90b7d1e2460001000000000007
                code: no_space
