/*
 * A ptrace(2) that is preloaded into User Mode Linux.
 *
 * UML 6.1 sets the extended state of its processes from a buffer that ends before the AMX tile data. The host refuses
 * a PTRACE_SETREGSET of less than the whole state, so on a processor with AMX the guest panics at its first process.
 * This wrapper pads the buffer with zeros to the size that CPUID leaf 0xD reports.
 */
#define _GNU_SOURCE
#include <cpuid.h>
#include <dlfcn.h>
#include <elf.h>
#include <stdarg.h>
#include <string.h>
#include <sys/ptrace.h>
#include <sys/types.h>
#include <sys/uio.h>

static long (*next_ptrace)(enum __ptrace_request, ...);
/* Not on the stack, because the kernel stacks of UML are small. Only one of its threads calls ptrace. */
static unsigned char padded[1 << 16];
static size_t state_bytes;

__attribute__((constructor)) static void prepare(void)
{
    unsigned int eax, ebx, ecx, edx;

    next_ptrace = dlsym(RTLD_NEXT, "ptrace");
    /* ECX covers all components that the processor has. The host wants a multiple of 8, and ignores any excess. */
    if (__get_cpuid_count(0xd, 0, &eax, &ebx, &ecx, &edx) && ecx <= sizeof padded)
        state_bytes = (ecx + 7) & ~7u;
}

long ptrace(enum __ptrace_request request, ...)
{
    va_list arguments;

    va_start(arguments, request);
    pid_t pid = va_arg(arguments, pid_t);
    void *address = va_arg(arguments, void *);
    void *data = va_arg(arguments, void *);
    va_end(arguments);

    if (request == PTRACE_SETREGSET && (unsigned int)(size_t)address == NT_X86_XSTATE && data) {
        const struct iovec *given = data;

        if (given->iov_len < state_bytes) {
            struct iovec whole = {.iov_base = padded, .iov_len = state_bytes};

            memcpy(padded, given->iov_base, given->iov_len);
            memset(padded + given->iov_len, 0, state_bytes - given->iov_len);
            return next_ptrace(request, pid, address, &whole);
        }
    }
    return next_ptrace(request, pid, address, data);
}
