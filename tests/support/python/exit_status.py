"""The exit statuses of the programs, as their manual pages list them."""

import enum


class VarveExit(enum.IntEnum):
    """Of `varve`; see enum cli_exit."""

    OK = 0
    NO_SUCH_KEY = 1  # also any other thing that was asked for and is absent, such as a backup
    USAGE = 2
    UNREACHABLE = 3  # also: another process has the directory
    REFUSED = 4  # the server refuses the token, the request, or writes for now
    CONDITION_FAILED = 5  # of `cluster status`: the cluster serves, but is degraded
    OUTCOME_UNKNOWN = 6  # a write may or may not have happened
    OTHER_FAILURE = 7
    NOT_ERASED = 8  # a compaction has finished, but deleted data is still in use
    INTERRUPTED = 130  # 128 + SIGINT
    PIPE_CLOSED = 141  # 128 + SIGPIPE


class ToolExit(enum.IntEnum):
    """Of `varve-tool`; see enum tool_exit."""

    OK = 0
    DAMAGED = 1  # the store or the backup
    USAGE = 2
    OTHER_FAILURE = 3  # something is missing or in use, there is no space, and so on


class VarvedExit(enum.IntEnum):
    """Of `varved`; see src/service/server.h."""

    OK = 0
    FAILURE = 1  # it could not start, or could not close the store cleanly
    BAD_SETTINGS = 2  # in a cluster also: the node's name is used twice, or it was removed
    IN_USE = 3  # another process has the directory or the address
    DAMAGED = 4  # also: the data has a newer format, or may differ from that of other nodes
