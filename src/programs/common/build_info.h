/* programs/common/build_info.h: the commit from which the programs were built, for --version. */
#ifndef PROGRAMS_COMMON_BUILD_INFO_H
#define PROGRAMS_COMMON_BUILD_INFO_H

/* What config/packaging/commit.sh printed during the build. */
extern const char build_commit[];

#endif
