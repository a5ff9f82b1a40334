/* The token file: valid and damaged ones, and the access that a token grants. */
#include "service/config/token_auth.h"

#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "service/config/limits.h"
#include "service/message/access_control.h"
#include "support.h"
#include "tmpdir.h"

/* A line of a token file has a name, scopes, and the SHA-256 of the token's text. */
#define SHA_OF_ONE "sha256:7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431ed"
#define SHA_OF_TWO "sha256:3fc4ccfe745870e2c0d99f71f30ff0656c8dedd41cc1d7d3d376b0dbe685e2f3"

static struct token_list *ck_parse(struct varve_slice text)
{
    struct token_list *list = NULL;
    struct varve_error error = {0};
    struct varve_slice exact;
    uint8_t *copy = exact_copy(text, &exact);
    enum varve_status status = token_list_parse(exact, &list, &error);
    ck_assert_msg(status == VARVE_OK, "%s", error.text);
    free(copy);
    return list;
}

static void ck_parse_refused(struct varve_slice text, const char *word)
{
    struct token_list *list = NULL;
    struct varve_error error = {0};
    struct varve_slice exact;
    uint8_t *copy = exact_copy(text, &exact);
    ck_status(token_list_parse(exact, &list, &error), VARVE_INVALID);
    ck_assert_msg(strstr(error.text, word) != NULL, "\"%s\" does not mention \"%s\"", error.text,
                  word);
    ck_assert_ptr_null(list);
    ck_status(token_list_parse(exact, &list, NULL), VARVE_INVALID);
    free(copy);
}

/* The file has a byte order mark, comments, blank lines, extra blanks and a CRLF. */
TEST(tokens_are_found_by_their_text)
{
    struct token_list *list =
        ck_parse(L("\xef\xbb\xbf# a comment, " SHA_OF_ONE
                   "\n\n \t \n  a-1._Z \t read,write   " SHA_OF_ONE " \r\n\t# more\n"
                   "b admin " SHA_OF_TWO));
    ck_assert_uint_eq(token_list_count(list), 2);

    const struct token *one = token_list_find(list, L("one")),
                       *two = token_list_find(list, L("two"));

    ck_assert_ptr_nonnull(one);
    ck_assert_ptr_nonnull(two);
    ck_assert_str_eq(one->name, "a-1._Z");
    ck_assert_uint_eq(one->scopes, TOKEN_READ | TOKEN_WRITE);
    ck_assert_str_eq(two->name, "b");
    ck_assert_uint_eq(two->scopes, TOKEN_ADMIN);
    token_list_free(list);
}

/* In particular, whoever can read the token file must not get in with the digest. */
TEST(only_the_exact_text_finds_a_token)
{
    struct token_list *list = ck_parse(L("a read " SHA_OF_ONE "\nb admin " SHA_OF_TWO));
    const struct varve_slice unknown[] = {L(""),      L("One"), L("one "),    L("one\n"),
                                          L("one\0"), L("on"),  L(SHA_OF_ONE)};

    for (size_t i = 0; i < COUNT_OF(unknown); i++)
        ck_assert_ptr_null(token_list_find(list, unknown[i]));
    token_list_free(list);
}

/* A random digit is the same in all 20 tokens with a probability of 16^-19. */
TEST(each_digit_of_a_generated_token_is_random)
{
    char texts[20][TOKEN_TEXT_BYTES];
    struct token token;

    for (size_t i = 0; i < COUNT_OF(texts); i++)
        ck_assert_ptr_null(
            token_generate(L("a"), TOKEN_READ, (struct varve_slice){0}, &token, texts[i]));

    for (size_t at = strlen("varve-"); at < strlen("varve-") + 2 * 32; at++) {
        size_t differing = 0;
        for (size_t i = 1; i < COUNT_OF(texts); i++)
            differing += texts[i][at] != texts[0][at];
        ck_assert_msg(differing > 0, "character %zu is always the same", at);
    }
}

TEST(upper_case_digests_are_accepted)
{
    char line[] = "a read " SHA_OF_ONE;
    for (char *at = line + strlen("a read sha256:"); *at != '\0'; at++)
        *at = (char)(*at >= 'a' ? *at - 'a' + 'A' : *at);

    struct token_list *list = ck_parse(varve_slice_str(line));

    ck_assert_ptr_nonnull(token_list_find(list, L("one")));
    token_list_free(list);
}

TEST(an_empty_list_has_no_token)
{
    static const char *const texts[] = {"", "\n\n# none\n"};
    for (size_t i = 0; i < COUNT_OF(texts); i++) {
        struct token_list *list = ck_parse(varve_slice_str(texts[i]));
        ck_assert_uint_eq(token_list_count(list), 0);
        ck_assert_ptr_null(token_list_find(list, L("")));
        token_list_free(list);
    }
}

TEST(invalid_line_is_refused_with_its_number_or_its_fault)
{
    static const struct {
        const char *text, *word; /* the error must mention `word` */
    } cases[] = {
        {"a", "line 1: a line must"},
        {"\n#\na read", "line 3: a line must"},
        {"a read " SHA_OF_ONE " x", "line 1: only prefix="},
        {"a read " SHA_OF_ONE " # x", "line 1: only prefix= and expires="},
        {"a read " SHA_OF_ONE " prefix=a b", "line 1: only prefix= and expires="},
        {"a read " SHA_OF_ONE " prefix=", "1 to 256 bytes"},
        {"a read " SHA_OF_ONE " prefix=%", "percent escape"},
        {"a read " SHA_OF_ONE " prefix=a%4", "percent escape"},
        {"a read " SHA_OF_ONE " prefix=%4g", "percent escape"},
        {"a read,admin " SHA_OF_ONE " prefix=a", "admin"},
        {"a read,write" SHA_OF_ONE, "line 1: a line must"},
        {"a read one", "64 hexadecimal"},
        {"a read " SHA_OF_ONE "0", "64 hexadecimal"},
        {"a read sha256:", "64 hexadecimal"},
        {"a read sha256:7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431e",
         "64 hexadecimal"},
        {"a read sha256:g692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431ed",
         "64 hexadecimal"},
        {"a read sha256:7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431e:",
         "64 hexadecimal"},
        /* The SHA-256 of the empty text. */
        {"a read sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
         "an empty token"},
        {"a read,READ " SHA_OF_ONE, "duplicates"},
        {"a read, write " SHA_OF_ONE, "without spaces"},
        {"a read, " SHA_OF_ONE, "scopes"},
        {"a ,read " SHA_OF_ONE, "scopes"},
        {"a , " SHA_OF_ONE, "scopes"},
        {"a read,,write " SHA_OF_ONE, "scopes"},
        {"a read,read " SHA_OF_ONE, "scopes"},
        {"a reader " SHA_OF_ONE, "scopes"},
        {"a* read " SHA_OF_ONE, "a name must"},
        {"\xc3\xa9 read " SHA_OF_ONE, "a name must"},
        {"a read " SHA_OF_ONE "\na write " SHA_OF_TWO,
         "line 2: an earlier token has the same name"},
        {"a read " SHA_OF_ONE "\nb write " SHA_OF_ONE,
         "line 2: an earlier token has the same digest"},
        {"a read " SHA_OF_ONE "\rb read " SHA_OF_TWO, "line 1:"},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++)
        ck_parse_refused(varve_slice_str(cases[i].text), cases[i].word);
    ck_parse_refused(L("a\0 read " SHA_OF_ONE), "a name must");
    ck_parse_refused(L("a re\0ad " SHA_OF_ONE), "scopes");
}

static bool covers_key(const struct token *token, const char *key)
{
    struct access access = token_access(token);
    return access_covers(&access, varve_slice_str(key), NULL);
}

TEST(fixed_words_work_in_any_case)
{
    struct token_list *clean =
        ck_parse(L("App read,write " SHA_OF_ONE " prefix=App/ expires=2030-03-01T12:00:00Z\n"
                   "Public read anonymous prefix=Images/\n"));

    struct token_list *typed = ck_parse(
        L("App READ,Write SHA256:7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431ed "
          "Prefix=App/ EXPIRES=2030-03-01T12:00:00Z\n"
          "Public Read Anonymous PREFIX=Images/\n"));

    ck_assert(token_list_has(clean, token_list_find(typed, L("one"))));
    ck_assert(token_list_has(clean, token_list_anonymous(typed)));
    ck_assert(covers_key(token_list_anonymous(typed), "Images/a"));
    ck_assert(!covers_key(token_list_anonymous(typed), "images/a"));
    token_list_free(clean);
    token_list_free(typed);
}

/* `end` is exclusive. An empty bound is no bound. */
static bool covers_range(const struct token *token, const char *start, const char *end)
{
    struct access access = token_access(token);
    struct varve_slice bound = varve_slice_str(end);
    return access_covers(&access, varve_slice_str(start), &bound);
}

TEST(token_with_a_prefix_covers_only_keys_and_ranges_within_it)
{
    struct token_list *list =
        ck_parse(L("a read " SHA_OF_ONE " prefix=b%2f%FF\r\nb read " SHA_OF_TWO " prefix=%ff"));
    const struct token *one = token_list_find(list, L("one")),
                       *two = token_list_find(list, L("two"));

    /* The first prefix is "b/\xff". The first key after all of its keys is "b0". */
    ck_assert(covers_key(one, "b/\xff") && covers_key(one, "b/\xff\xff"));
    ck_assert(!covers_key(one, "b/") && !covers_key(one, "b0") && !covers_key(one, ""));

    /* The end of a range is exclusive, and an empty bound is no bound. */
    ck_assert(covers_range(one, "b/\xff", "b0") && covers_range(one, "b/\xff!", "b/\xff~"));
    ck_assert(!covers_range(one, "b/\xff", "") && !covers_range(one, "b/\xff", "b0!"));
    ck_assert(!covers_range(one, "b/\xfe", "b0") && !covers_range(one, "", "b0"));

    /* No key follows those with the prefix "\xff". Without a token, there is no restriction. */
    ck_assert(covers_range(two, "\xff", "") && !covers_range(two, "\xfe", "") &&
              covers_range(NULL, "", ""));
    token_list_free(list);
}

TEST(token_whose_prefix_has_changed_is_no_longer_in_the_list)
{
    struct token_list *list = ck_parse(L("a read " SHA_OF_ONE " prefix=b%2f%FF"));
    const struct token *one = token_list_find(list, L("one"));
    struct token changed = *one;
    ck_assert(token_list_has(list, &changed));

    changed.prefix.data[0]++;
    ck_assert(!token_list_has(list, &changed));

    changed.prefix.size = 0;
    ck_assert(!token_list_has(list, &changed));
    token_list_free(list);
}

TEST(prefix_may_have_the_maximum_length_but_no_more)
{
    char text[400];
    snprintf(text, sizeof text, "a read " SHA_OF_ONE " prefix=%0*d", (int)TOKEN_PREFIX_BYTES_MAX,
             0);
    token_list_free(ck_parse(varve_slice_str(text)));

    snprintf(text, sizeof text, "a read " SHA_OF_ONE " prefix=%0*d",
             (int)TOKEN_PREFIX_BYTES_MAX + 1, 0);
    ck_parse_refused(varve_slice_str(text), "1 to 256 bytes");
}

TEST(token_name_may_fill_its_buffer_except_for_the_terminator)
{
    char text[TOKEN_NAME_BYTES + sizeof " read " SHA_OF_ONE + 16];
    char name[TOKEN_NAME_BYTES + 8];
    snprintf(name, sizeof name, "%0*d", (int)TOKEN_NAME_BYTES - 1, 0);

    snprintf(text, sizeof text, "%s read " SHA_OF_ONE, name);
    token_list_free(ck_parse(varve_slice_str(text)));

    snprintf(text, sizeof text, "0%s read " SHA_OF_ONE, name);
    ck_parse_refused(varve_slice_str(text), "too long");
}

TEST(file_may_have_the_maximum_number_of_tokens_but_no_more)
{
    static char text[(LIMIT_TOKENS + 2) * 100]; /* a line has under 100 bytes */
    size_t size = 0;
    for (unsigned i = 0; i < LIMIT_TOKENS; i++)
        size += (size_t)snprintf(text + size, sizeof text - size, "t%u read sha256:%064x\n", i, i);

    struct token_list *list = ck_parse(varve_slice_of(text, size));
    ck_assert_uint_eq(token_list_count(list), LIMIT_TOKENS);
    token_list_free(list);

    snprintf(text + size, sizeof text - size, "more read " SHA_OF_ONE);
    ck_parse_refused(varve_slice_str(text), "too many");
}

/* A file with one changed byte is refused, or loses at most one token. No token gets other
 * scopes. */
TEST(changed_byte_in_a_token_file_never_changes_scopes_or_crashes)
{
    static const char good[] = "a read,write " SHA_OF_ONE "\nb admin " SHA_OF_TWO "\n";

    for (size_t at = 0; at < sizeof good - 1; at++) {
        for (unsigned byte = 0; byte < 256; byte++) {
            char text[sizeof good];
            memcpy(text, good, sizeof good);
            text[at] = (char)byte;
            struct varve_slice exact;
            uint8_t *copy = exact_copy(varve_slice_of(text, sizeof good - 1), &exact);

            struct token_list *list = NULL;
            if (token_list_parse(exact, &list, NULL) == VARVE_OK) {
                const struct token *two = token_list_find(list, L("two"));
                const struct token *one = token_list_find(list, L("one"));
                ck_assert(two == NULL || two->scopes == TOKEN_ADMIN);
                ck_assert(one == NULL || one->scopes == (TOKEN_READ | TOKEN_WRITE));
                ck_assert(one != NULL || two != NULL);
                token_list_free(list);
            }
            free(copy);
        }
    }
}

TEST(truncated_token_file_is_refused_or_still_has_its_first_token)
{
    static const char good[] = "a read,write " SHA_OF_ONE "\nb admin " SHA_OF_TWO "\n";

    for (size_t size = 1; size < sizeof good - 1; size++) {
        struct token_list *list = NULL;
        if (token_list_parse(varve_slice_of(good, size), &list, NULL) == VARVE_OK)
            ck_assert_ptr_nonnull(token_list_find(list, L("one")));
        token_list_free(list);
    }
}

static enum varve_status load(const char *path, struct varve_error *ret_error)
{
    struct token_list *list = NULL;
    *ret_error = (struct varve_error){0};
    enum varve_status status = token_list_load(path, (struct varve_slice){0}, &list, ret_error);
    token_list_free(list);
    return status;
}

static void write_token_file(const char *path, struct varve_slice content)
{
    FILE *file = fopen(path, "w");
    ck_assert_ptr_nonnull(file);
    ck_assert_uint_eq(fwrite(content.data, 1, content.size, file), content.size);
    ck_assert_int_eq(fclose(file), 0);
}

/* Creates `dir` and a token file in it that only its owner may use. Returns the file's path. */
static const char *create_private_token_file(struct tmpdir *dir, struct varve_slice content)
{
    tmpdir_make(dir);
    const char *path = tmpdir_path(dir, "tokens");
    write_token_file(path, content);
    ck_assert_int_eq(chmod(path, 0600), 0);
    return path;
}

TEST(token_file_that_others_may_access_is_refused_with_the_right_mode)
{
    const bool of_root = geteuid() == 0; /* root's files may be group-readable, for Kubernetes */
    const struct {
        unsigned mode;
        bool is_accepted;
    } modes[] = {{0600, true},  {0400, true},  {0640, of_root}, {0440, of_root}, {0604, false},
                 {0620, false}, {0601, false}, {0644, false},   {0666, false}};
    struct tmpdir dir = {0};
    struct varve_error error = {0};
    const char *path = create_private_token_file(&dir, L("a read " SHA_OF_ONE "\n"));

    for (size_t i = 0; i < COUNT_OF(modes); i++) {
        ck_assert_int_eq(chmod(path, modes[i].mode), 0);
        ck_status(load(path, &error), modes[i].is_accepted ? VARVE_OK : VARVE_INVALID);
        ck_assert(modes[i].is_accepted || strstr(error.text, "0600") != NULL);
    }
    tmpdir_remove(&dir);
}

TEST(missing_token_file_is_reported_with_its_path)
{
    struct tmpdir dir = {0};
    struct varve_error error = {0};
    tmpdir_make(&dir);
    const char *path = tmpdir_path(&dir, "tokens");

    ck_status(load(path, &error), VARVE_NOT_FOUND);

    ck_assert_str_eq(error.path, path);
    tmpdir_remove(&dir);
}

TEST(invalid_token_file_is_reported_with_its_path_and_line)
{
    struct tmpdir dir = {0};
    struct varve_error error = {0};
    const char *path = create_private_token_file(&dir, L("a read nothing\n"));

    ck_status(load(path, &error), VARVE_INVALID);

    ck_assert_str_eq(error.path, path);
    ck_assert_ptr_nonnull(strstr(error.text, "line 1"));
    tmpdir_remove(&dir);
}

/* Nobody writes to the pipe, so an attempt to read it would hang. */
TEST(directory_or_pipe_is_refused_as_a_token_file)
{
    struct tmpdir dir = {0};
    struct varve_error error = {0};
    tmpdir_make(&dir);
    const char *pipe_path = tmpdir_path(&dir, "pipe");
    ck_assert_int_eq(mkfifo(pipe_path, 0600), 0);

    ck_status(load(dir.path, &error), VARVE_INVALID);
    ck_assert_ptr_nonnull(strstr(error.text, "regular"));
    ck_status(load(pipe_path, &error), VARVE_INVALID);
    tmpdir_remove(&dir);
}

TEST(oversized_token_file_is_refused)
{
    struct tmpdir dir = {0};
    struct varve_error error = {0};
    const char *path = create_private_token_file(&dir, L("a read nothing\n"));
    ck_assert_int_eq(truncate(path, LIMIT_TOKEN_FILE_BYTES + 1), 0);

    ck_status(load(path, &error), VARVE_INVALID);

    ck_assert_ptr_nonnull(strstr(error.text, "larger"));
    tmpdir_remove(&dir);
}

/* That user could add tokens. The test needs root to change the owner. */
TEST(token_file_of_another_user_is_refused)
{
    struct tmpdir dir = {0};
    struct varve_error error = {0};
    const char *path = create_private_token_file(&dir, L("a read " SHA_OF_ONE "\n"));

    if (suite_require(chown(path, /* user */ 1, /* group */ 0) == 0 && access(path, R_OK) == 0,
                      "the rights of root")) {
        ck_status(load(path, &error), VARVE_INVALID);
        ck_assert_ptr_nonnull(strstr(error.text, "belongs to user 1"));
    }
    tmpdir_remove(&dir);
}

/* Identifies a request with this Authorization field, or without one if that is NULL. */
static enum varve_status identify(const struct token_list *tokens, const char *authorization,
                                  struct access *ret_access, struct problem *ret_problem)
{
    struct header headers[] = {
        {L("Host"), L("a")},
        {L("aUTHORIZATION"), varve_slice_str(authorization != NULL ? authorization : "")},
    };
    struct fields fields = {0};
    ck_ok(fields_read(headers, authorization != NULL ? 2 : 1, &fields, ret_problem));
    const struct token *token = NULL;
    enum varve_status status = access_identify(tokens, &fields, &token, ret_problem);
    if (status == VARVE_OK)
        *ret_access = token_access(token);
    return status;
}

TEST(bearer_scheme_is_recognized_in_any_case_and_with_extra_blanks)
{
    static const char *const fields[] = {"Bearer one", "bearer one", "BEARER   one", "Bearer one "};
    struct token_list *list = ck_parse(L("a read " SHA_OF_ONE "\nb write,admin " SHA_OF_TWO));
    struct problem problem = {0};

    for (size_t i = 0; i < COUNT_OF(fields); i++) {
        struct access access = {0};
        ck_ok(identify(list, fields[i], &access, &problem));
        ck_assert_str_eq(access.name, "a");
        ck_assert_uint_eq(access.scopes, TOKEN_READ);
    }
    token_list_free(list);
}

/* RFC 6750 wants no error code in the challenge if the request has no token at all. */
TEST(request_without_a_bearer_token_gets_a_plain_challenge)
{
    static const char *const fields[] = {NULL,        "",    "Basic b25l",        "Bearerone",
                                         "Beare one", "one", "Digest Bearer one", "Bearer",
                                         "Bearer "};
    struct token_list *list = ck_parse(L("a read " SHA_OF_ONE "\nb write,admin " SHA_OF_TWO));
    struct problem problem = {0};

    for (size_t i = 0; i < COUNT_OF(fields); i++) {
        struct access access = {0};
        ck_status(identify(list, fields[i], &access, &problem), VARVE_INVALID);
        ck_assert_str_eq(problem.challenge, "Bearer realm=\"varve\"");
        ck_assert_uint_eq(access.scopes, 0);
        ck_problem(&problem, PROBLEM_UNAUTHORIZED, "Bearer");
    }
    token_list_free(list);
}

TEST(unknown_bearer_token_gets_a_challenge_with_invalid_token)
{
    static const char *const fields[] = {"Bearer One", "Bearer one two", "Bearer \"one\"",
                                         ("Bearer\x20" SHA_OF_ONE)};
    struct token_list *list = ck_parse(L("a read " SHA_OF_ONE "\nb write,admin " SHA_OF_TWO));
    struct problem problem = {0};

    for (size_t i = 0; i < COUNT_OF(fields); i++) {
        struct access access = {0};
        ck_status(identify(list, fields[i], &access, &problem), VARVE_INVALID);
        ck_assert_str_eq(problem.challenge, "Bearer realm=\"varve\", error=\"invalid_token\"");
        ck_assert_uint_eq(access.scopes, 0);
        ck_problem(&problem, PROBLEM_INVALID_TOKEN, NULL);
    }
    token_list_free(list);
}

TEST(access_needs_any_one_of_the_wanted_scopes)
{
    struct problem problem = {0};
    struct access all = {0}; /* a server without tokens gives every client all scopes */
    ck_ok(identify(/* tokens */ NULL, /* authorization */ NULL, &all, &problem));
    ck_assert_str_eq(all.name, "");

    /* Tries each set of scopes that a token has with each set that a request wants. */
    for (unsigned has = 0; has <= TOKEN_SCOPES_ALL; has++) {
        struct access access = {.scopes = has};
        for (unsigned wanted = 1; wanted <= TOKEN_SCOPES_ALL; wanted++) {
            ck_ok(access_require(&all, wanted, &problem));
            enum varve_status status = access_require(&access, wanted, &problem);
            ck_status(status, (has & wanted) != 0 ? VARVE_OK : VARVE_INVALID);
            if (status != VARVE_OK) {
                ck_assert_ptr_nonnull(strstr(problem.challenge, "error=\"insufficient_scope\""));
                ck_problem(&problem, PROBLEM_INSUFFICIENT_SCOPE, "scope");
            }
        }
    }
}

TEST(refusal_names_the_missing_scopes)
{
    struct problem problem = {0};
    struct access none = {0};

    ck_status(access_require(&none, TOKEN_ADMIN, &problem), VARVE_INVALID);
    ck_assert_ptr_nonnull(strstr(problem.challenge, "scope=\"admin\""));
    ck_problem(&problem, PROBLEM_INSUFFICIENT_SCOPE, "admin");

    ck_status(access_require(&none, TOKEN_READ | TOKEN_WRITE, &problem), VARVE_INVALID);
    ck_problem(&problem, PROBLEM_INSUFFICIENT_SCOPE, "read or write");
}
