/* Reads and writes the files of a Plexus cluster without a mount. Link with -lplexus_client.
 *
 * Later releases add to this interface, and change nothing in it.
 *
 * - Functions block. They return a negative errno on failure, and otherwise 0 unless stated.
 * - Threads may share a client, and it stays usable on both sides of a fork. Do not dlclose the library.
 * - Pointers must be valid for the call, and nothing that a call writes may overlap another argument.
 * - Paths start at the token's directory. The path of a change must end in a name.
 * - Changes are durable on return. One that returns -ETIMEDOUT may still take effect.
 */
#ifndef PLEXUS_H
#define PLEXUS_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct plexus_client plexus_client;

/* Names a file for all clients of one token, in any process, until the file is removed. Then it gives -ESTALE. */
typedef struct {
    uint8_t opaque[24];
} plexus_id;

typedef struct {
    plexus_id id;
    uint64_t size;
    int64_t mtime_seconds;
    uint32_t mtime_nanoseconds;
    uint32_t mode; /* as st_mode */
    uint32_t uid;
    uint32_t gid;
} plexus_attr;

typedef struct {
    const char *path;
    plexus_attr attr; /* out */
    int64_t result;   /* out: 0, or a negative errno */
} plexus_lookup;

typedef struct {
    plexus_id file;
    uint64_t offset;
    void *buffer;
    size_t length;
    int64_t result; /* out: the bytes read, which are fewer only at the end of the file, or a negative errno */
} plexus_range;

typedef struct {
    plexus_attr attr;
    char name[256];
} plexus_entry;

/* `cluster` is "HOST[:PORT],...", and `token` the text of a mount token. This and all later calls fail once a step
 * of theirs has waited for `timeout_ms`, which must not be 0. */
int plexus_connect(const char *cluster, const char *token, uint32_t timeout_ms, plexus_client **client);

/* No other call on the client may be in progress. NULL is ignored. */
void plexus_close(plexus_client *client);

/* Describes this thread's last failed call. The text is valid until its next call. */
const char *plexus_last_error(void);

/* These two return 0 once every item has its own result. plexus_stat follows symbolic links. */
int plexus_stat(plexus_client *client, plexus_lookup *lookups, size_t count);
int plexus_read(plexus_client *client, plexus_range *ranges, size_t count);

/* Returns the number of further entries, and 0 at the end. `*cursor` starts at 0. Follows no symbolic links. */
int plexus_list(plexus_client *client, const plexus_id *directory, uint64_t *cursor, plexus_entry *entries,
                size_t capacity);

#define PLEXUS_EXCLUSIVE 1u

/* Creates an empty file. Truncates one that exists, unless `flags` has PLEXUS_EXCLUSIVE. */
int plexus_create(plexus_client *client, const char *path, uint32_t flags, plexus_id *file);

/* Creates a new, empty file that is to be renamed over `original`, which the caller must be allowed to write. It gets
 * the original's mode and ACL, and its group and owner as far as the caller may set them. With another group, it gives
 * no user more rights. It also gets the `user.` attributes that the caller may read. */
int plexus_create_replacement(plexus_client *client, const char *path, const plexus_id *original, plexus_id *file);

/* Writes all of the data. After -EDQUOT or -ENOSPC, the file has grown only by a prefix of them. After other errors,
 * and within the file's former size, any parts of them may have been written. */
int plexus_write(plexus_client *client, const plexus_id *file, uint64_t offset, const void *data, size_t length);

/* Writes at the end of the file, and sets `*end`, unless `end` is NULL, to the offset after the last byte. Up to 1 MiB
 * is atomic. Longer data go in parts of 1 MiB, between which other clients may append. After an error, a prefix of the
 * data may have been appended. */
int plexus_append(plexus_client *client, const plexus_id *file, const void *data, size_t length, uint64_t *end);

int plexus_mkdir(plexus_client *client, const char *path);
int plexus_rmdir(plexus_client *client, const char *path);
int plexus_unlink(plexus_client *client, const char *path);
int plexus_rename(plexus_client *client, const char *from, const char *to);

/* Gives -EEXIST if `to` exists. */
int plexus_rename_exclusive(plexus_client *client, const char *from, const char *to);

#ifdef __cplusplus
}
#endif

#endif
