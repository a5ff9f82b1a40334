/*
 * A model for the Spin model checker of "Reads" in src/cluster/replication/README.md: one read
 * through a member of etcd, while leaders are replaced and voters come and go. test_read_model.py
 * runs it.
 *
 * Raft's log is taken as correct, so there is only the sequence of committed entries. Its
 * linearizable read is not: a deposed leader gives out its commit index without asking anybody,
 * which is the worst that etcd-io/etcd#20418 can do. Learners never vote, so they are left out.
 *
 * These switches each take one rule away:
 *   ASKS_LEADER      the member may be the leader
 *   VOTERS_MAX=5     there may be five voters
 *   ANY_LEADER       the leader may have been removed
 *   COMPARES_TERM    the check after the read compares the applied term, not the index
 *
 * NEVER_READS adds an assertion that must fail, which shows that the rules let reads pass at all.
 * VOTERS, ENTRIES and CHANGES set the size of the search.
 */
#ifndef VOTERS
#define VOTERS 3 /* at the start */
#endif
#ifndef VOTERS_MAX
#define VOTERS_MAX 3
#endif
#ifndef ENTRIES
#define ENTRIES 5 /* the length of the log at most */
#endif
#ifndef CHANGES
#define CHANGES 2 /* promotions and removals; a replacement is one of each */
#endif
#define MEMBERS 5
#define TERMS 3
#define ASKED 0 /* the member that the node reads through */

/* A set of members has a bit for each. */
#define has(set, member) (((set) >> (member)) & 1)
#define size(set) (has(set, 0) + has(set, 1) + has(set, 2) + has(set, 3) + has(set, 4))
#define is_majority(set, all) (2 * size((set) & (all)) > size(all))

/* The committed log: the state after each entry. Only a write raises the revision. */
typedef Entry { byte term, revision, voters }
Entry log[ENTRIES + 1];
byte last;
byte earlier_voters; /* before the last change. A candidate may not have applied that yet. */
byte changes, next_member = VOTERS;

/* The leader of each term. It continues until it hears of a later term. */
typedef Leader { byte member, committed; bool continues }
Leader leaders[TERMS];

/* The asked member. It applies an entry, then publishes its index, and then its term. */
byte term, committed, applied, published_index, published_term;

inline hear_of(new_term, set) {
    for (past : 0 .. TERMS - 1) {
        leaders[past].continues = leaders[past].continues &&
                                  (past >= new_term || !has(set, leaders[past].member))
    }
    term = (has(set, ASKED) && new_term > term -> new_term : term);
    past = 0
}

inline append(new_term, writes, new_voters) {
    last++;
    log[last].term = new_term;
    log[last].revision = log[last - 1].revision + writes;
    log[last].voters = new_voters;
    leaders[new_term].committed = last
}

/* Each round commits at most one entry. */
proctype raft() {
    byte quorum, member, past, newest, voters;
    do
    :: atomic {
        last < ENTRIES;
        newest = log[last].term;
        voters = log[last].voters;
        select (quorum : 1 .. 31); /* any set of the five members but the empty one */
        select (member : 0 .. 4);

        if
        /* An election, and the empty entry with which a leader begins. */
        :: newest + 1 < TERMS && has(quorum, member) &&
           ((has(voters, member) && is_majority(quorum, voters)) ||
            (has(earlier_voters, member) && is_majority(quorum, earlier_voters))) ->
            newest++;
            leaders[newest].member = member;
            leaders[newest].continues = true;
            append(newest, 0, voters)
        /* A write. */
        :: is_majority(quorum, voters) || is_majority(quorum, earlier_voters) ->
            append(newest, 1, voters)
        /* A removal, or the promotion of a new member. */
        :: is_majority(quorum, voters) && changes < CHANGES && voters != 1 << member &&
           (has(voters, member) || member == next_member) ->
            changes++;
            next_member = next_member + (member == next_member);
            earlier_voters = voters;
            append(newest, 0, voters ^ (1 << member))
        :: else -> quorum = 0
        fi;

        hear_of(newest, quorum);
        quorum = 0; member = 0; newest = 0; voters = 0
    }
    od
}

proctype asked_member() {
    byte past, later;
    do
    :: atomic { term < log[last].term -> later = term + 1; hear_of(later, 1 << ASKED); later = 0 }
    :: atomic { committed < leaders[term].committed -> committed++ }
    :: atomic { applied < committed && applied == published_index &&
                published_term == log[applied].term -> applied++ }
    :: atomic { published_index < applied -> published_index++ }
    :: published_term = log[published_index].term
    od
}

/* Models src/cluster/replication/read_barrier.c. Where a condition is false, the real read waits for an
 * entry instead. */
proctype reader() {
    short non_write_entries;
    byte first_term, leader, voters, acknowledged, from, index, version, revision;

    /* qualify_member */
    non_write_entries = published_index;
    non_write_entries = non_write_entries - log[applied].revision;
#ifdef COMPARES_TERM
    atomic { first_term = published_term; non_write_entries = 0 }
#endif
    leader = leaders[term].member;
    atomic {
        voters = log[applied].voters;
#ifndef ASKS_LEADER
        leader != ASKED;
#endif
#ifndef ANY_LEADER
        has(voters, leader);
#endif
        has(voters, ASKED) && size(voters) <= VOTERS_MAX;
        leader = 0; voters = 0
    }

    /* The request arrives. */
    acknowledged = log[last].revision;

    /* etcd's read: any leader gives its commit index, and one of an earlier term is ignored. */
    atomic {
        select (from : 0 .. 2);
        if
        :: leaders[from].continues -> index = leaders[from].committed
        :: else -> false
        fi
    }
    atomic { term == from; from = 0 }
    atomic { published_index >= index; index = 0 }
    version = log[applied].revision;

    /* read_version */
#ifdef COMPARES_TERM
    published_term == first_term;
#else
    revision = log[applied].revision;
    committed - revision <= non_write_entries;
#endif

    assert(version >= acknowledged);
#ifdef NEVER_READS /* shows that the rules let a read pass, even after an election and a change */
    assert(version == 0 || term == 0 || log[applied].voters == log[0].voters)
#endif
}

init {
    atomic {
        log[0].voters = (1 << VOTERS) - 1;
        if
        :: leaders[0].member = ASKED
        :: leaders[0].member = 1
        fi;
        leaders[0].continues = true;
        run raft(); run asked_member(); run reader()
    }
}
