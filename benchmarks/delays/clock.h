// The waits of launch.c and relay.c. All times are nanoseconds on the monotonic clock.

#include <poll.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/prctl.h>
#include <time.h>

static const int64_t SECOND = 1000000000;
static const int64_t NEVER = INT64_MAX;

static int64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND + time.tv_nsec;
}

// By default, the kernel may end a wait 50 µs late.
static void wake_punctually(void) { prctl(PR_SET_TIMERSLACK, 1); }

// Returns false if the deadline comes first. For the descriptor -1, it always does.
static bool wait_readable(int descriptor, int64_t deadline) {
    const int64_t left = deadline - now();
    const struct timespec timeout = {.tv_sec = left / SECOND, .tv_nsec = left % SECOND};
    struct pollfd wanted = {.fd = descriptor, .events = POLLIN};
    return left > 0 && ppoll(&wanted, 1, deadline == NEVER ? NULL : &timeout, NULL) > 0;
}
