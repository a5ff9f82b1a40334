# Lowest first: a file uses only files that are listed before it.
service_sources = files(
  # Text, numbers and errors in requests and responses.
  'problem.c', 'header_text.c', 'fields.c', 'headers.c', 'query.c', 'target.c', 'wire.c',
  'authority.c', 'entity_tag.c', 'cursor.c', 'json_text.c', 'json_response.c', 'json_reader.c',
  'json_body.c', 'batch_body.c', 'body_digest.c',
  # Settings, certificates and tokens; access rights.
  'config_value.c', 'config.c', 'config_name.c', 'config_load.c', 'tls.c',
  'tokens.c', 'access.c', 'browser.c', 'settings.c',
  # The log, and statistics of the process.
  'journald.c', 'log_writer.c', 'logger.c', 'log_limit.c', 'crash.c', 'stop_limit.c',
  'process_info.c', 'disk_space.c',
  # State that the event loops share; scans; the event loop.
  'file_shares.c', 'memory_shares.c',
  'service.c', 'range_query.c', 'scan.c', 'meter.c', 'lifecycle.c', 'handshakes.c', 'connection.c',
  'half_closed.c', 'mailbox.c', 'event_loop.c', 'clients.c', 'backup_folder.c',
  # Commands of resp_listen: parsing and replies; handlers; the event loop.
  'command_input.c', 'reply.c', 'transaction.c', 'scan_cursors.c', 'transport.c', 'session.c',
  'command.c', 'command_strings.c', 'command_keys.c', 'command_walks.c', 'command_clients.c',
  'commands.c', 'command_workers.c', 'command_runs.c', 'command_loop.c',
  # Health and metrics.
  'metrics.c', 'health.c', 'metrics_json.c', 'metrics_text.c',
  # The interface of handlers; the handlers; the table of paths.
  'exchange.c', 'kv_handlers.c', 'simple.c', 'batch.c', 'stream.c', 'range.c', 'admin.c',
  'backup.c', 'router.c',
  # HTTP: checks before a request is accepted; receiving requests and sending responses.
  'exchange_pool.c', 'request_body.c', 'cors.c', 'admission.c', 'audit.c', 'response.c',
  'http.c',
  # The process.
  'listener.c', 'command_loops.c', 'ownership.c', 'reload.c', 'server.c')

# (The Python module is in the package python3-yaml.)
openapi_source = custom_target('openapi', input: '../../api/openapi.yaml', output: 'openapi.c',
  command: [import('python').find_installation('python3', modules: ['yaml']),
    files('embed_openapi.py'), '@INPUT@', '@OUTPUT@'])

microhttpd_dep = dependency('libmicrohttpd', version: '>= 0.9.75')
systemd_dep = dependency('libsystemd')
gnutls_dep = dependency('gnutls')
service_deps = [engine_dep, json_dep, microhttpd_dep, gnutls_dep, systemd_dep,
  dependency('jansson'), dependency('inih'), threads_dep]

# (Without implicit include directories, because <limits.h> would then be service/limits.h.)
service_lib = static_library('varve-service', service_sources, openapi_source,
  include_directories: lib_inc, implicit_include_directories: false, dependencies: service_deps)
service_dep = declare_dependency(link_with: service_lib, dependencies: service_deps)
