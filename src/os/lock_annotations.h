/*
 * os/lock_annotations.h: declares which data and functions need a lock, so that clang's thread
 * safety analysis can check it. Other compilers see nothing. "Locks" in README.md has the rules.
 */
#ifndef OS_LOCK_ANNOTATIONS_H
#define OS_LOCK_ANNOTATIONS_H

#ifdef __clang__
#define LOCK_ATTRIBUTE(attribute) __attribute__((attribute))
#else
#define LOCK_ATTRIBUTE(attribute)
#endif

/* Marks a member, and all members within it, that may only be used under a lock. Any lock satisfies
 * clang: in C it cannot match guarded_by with a lock in the same struct (llvm-project#161854). */
#define GUARDED LOCK_ATTRIBUTE(guarded_var)

/* Marks a function whose caller must hold these locks. It returns with them held. */
#define REQUIRES(...) LOCK_ATTRIBUTE(requires_capability(__VA_ARGS__))

/* Mark a function that returns with a lock that its caller did not hold, or without one that it
 * did. TRIES_TO_ACQUIRE holds the lock if the function returns true. */
#define ACQUIRES(lock) LOCK_ATTRIBUTE(acquire_capability(lock))
#define TRIES_TO_ACQUIRE(lock) LOCK_ATTRIBUTE(try_acquire_capability(true, lock))
#define RELEASES(lock) LOCK_ATTRIBUTE(release_capability(lock))
#define ACQUIRES_SHARED(lock) LOCK_ATTRIBUTE(acquire_shared_capability(lock))
#define RELEASES_SHARED(lock) LOCK_ATTRIBUTE(release_shared_capability(lock))

/* Exempts the body of a function from the check. Its calls are still checked. */
#define LOCKS_UNCHECKED LOCK_ATTRIBUTE(no_thread_safety_analysis)

#endif
