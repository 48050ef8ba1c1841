// Runs a member of a cluster with a slower disk and longer links, whatever its language.
//
//     launch SYNC_MS [PORT:RELAY_PORT ...] -- PROGRAM [ARGUMENT ...]
//
// Each sync waits SYNC_MS before it begins, and each connection to a PORT goes to its RELAY_PORT instead. Go makes its
// system calls without libc, so LD_PRELOAD would not reach it. Here a seccomp filter stops these calls, and a child of
// the program lets them continue: see seccomp_unotify(2). That needs Linux 5.5, but no privilege.

#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <netinet/in.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#include "clock.h"

enum { MOST_HELD = 1024 };  // A thread makes one sync at a time.

static int64_t sync_ns;
static in_port_t relay_of[1 << 16];  // By a member's port; 0 for any other.

// Returns the descriptor on which the stopped calls arrive.
static int install_filter(void) {
    const unsigned on_sync = sync_ns ? SECCOMP_RET_USER_NOTIF : SECCOMP_RET_ALLOW;
    const unsigned low_half = __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__ ? 4 : 0;
    // The last two numbers of a jump say how many steps it skips if its test holds, and if not.
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_connect, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 4, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 3, 0),
        // trio_raft's log writes and syncs in one call.
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pwritev2, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[5]) + low_half),
        BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, RWF_DSYNC | RWF_SYNC, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, on_sync),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {.len = sizeof steps / sizeof *steps, .filter = steps};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    // Without SPEC_ALLOW, a kernel before 5.16 would slow the program down with mitigations.
    const unsigned flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    int calls = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    if (calls < 0) err(1, "delays need seccomp's user notifications, which this kernel or container refuses");
    return calls;
}

// Replaces a member's port in the address that a stopped connect() is about to read.
static void redirect(const struct seccomp_notif *call) {
    struct sockaddr_in address;
    const off_t place = call->data.args[1];
    char path[32];
    snprintf(path, sizeof path, "/proc/%u/mem", call->pid);
    int memory = open(path, O_RDWR);
    if (memory < 0) err(1, "delayed links need access to %s", path);
    if (pread(memory, &address, sizeof address, place) == sizeof address && address.sin_family == AF_INET) {
        address.sin_port = htons(relay_of[ntohs(address.sin_port)]);
        if (address.sin_port && pwrite(memory, &address, sizeof address, place) < 0) err(1, "cannot write %s", path);
    }
    close(memory);
}

static void resume(int calls, uint64_t id) {
    struct seccomp_notif_resp answer = {.id = id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
    ioctl(calls, SECCOMP_IOCTL_NOTIF_SEND, &answer);  // It fails if a signal has interrupted the call.
}

// Syncs of several threads wait side by side. All wait equally long, so the oldest is due first.
static void supervise(int calls) {
    static struct { uint64_t id; int64_t due; } held[MOST_HELD];
    for (uint64_t oldest = 0, next = 0;;) {
        const int64_t due = oldest < next ? held[oldest % MOST_HELD].due : NEVER;
        struct seccomp_notif call = {0};
        if (due <= now()) {
            resume(calls, held[oldest++ % MOST_HELD].id);
        } else if (wait_readable(next - oldest < MOST_HELD ? calls : -1, due) &&
                   ioctl(calls, SECCOMP_IOCTL_NOTIF_RECV, &call) == 0) {
            if (call.data.nr == SYS_connect) {
                redirect(&call);
                resume(calls, call.id);
            } else {
                held[next % MOST_HELD].id = call.id;
                held[next++ % MOST_HELD].due = now() + sync_ns;
            }
        }
    }
}

// Without its supervisor, the program's syncs and connections would only fail.
static void end_program(void) { kill(getppid(), SIGKILL); }

int main(int count, char **words) {
    int next = 2;
    for (in_port_t port, relay; next < count && sscanf(words[next], "%hu:%hu", &port, &relay) == 2; next++) {
        relay_of[port] = relay;
    }
    if (next + 1 >= count || strcmp(words[next], "--")) errx(2, "usage: SYNC_MS [PORT:RELAY_PORT ...] -- PROGRAM ...");
    sync_ns = atof(words[1]) * 1e6;

    // The program keeps this process, because the benchmarks signal and measure it by its id.
    const pid_t program = getpid();
    const int calls = install_filter();
    const pid_t supervisor = fork();
    if (supervisor < 0) err(1, "fork");
    if (supervisor == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        if (getppid() != program) return 0;
        atexit(end_program);
        close(STDIN_FILENO);
        close(STDOUT_FILENO);
        wake_punctually();
        supervise(calls);
    }
    close(calls);
    prctl(PR_SET_PTRACER, supervisor);  // Otherwise Yama keeps a child out of its parent's memory.
    execvp(words[next + 1], &words[next + 1]);
    err(1, "%s", words[next + 1]);
}
