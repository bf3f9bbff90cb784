// Preloaded into emulated programs. Some start themselves again through /proc/self/exe, but the kernel cannot run an
// aarch64 file, so the link is made to name the script that runs the program under QEMU.
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

// The host's programs cannot load this library.
__attribute__((constructor)) static void hide_from_children(void) { unsetenv("LD_PRELOAD"); }

ssize_t readlink(const char *path, char *buffer, size_t size) {
    const char *script = getenv("EMULATED_SCRIPT");
    if (!script || strcmp(path, "/proc/self/exe") != 0)
        return readlinkat(AT_FDCWD, path, buffer, size);
    size_t length = strnlen(script, size);
    memcpy(buffer, script, length);
    return length;
}
