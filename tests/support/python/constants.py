"""Units of size, and the limits that varved has unless a test changes its settings."""

KIB, MIB = 1 << 10, 1 << 20

KEY_BYTES_MAX = 4096  # VARVE_KEY_BYTES_MAX
VALUE_BYTES_MAX = 16 * MIB  # the default of max_value_bytes
BODY_BYTES_MAX = 32 * MIB  # the default of max_body_bytes
BATCH_OPS_MAX = 10000  # the operations in one POST /kv/batch
UNCHARGED_BYTES = 64 * KIB  # LIMIT_UNCHARGED_BYTES; bodies and responses up to this size never wait
UNAUTHENTICATED_TRIES = 10  # a connection is closed after so many requests without a valid token
