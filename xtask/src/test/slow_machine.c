/* Slows down a test that cargo-nextest runs with this library preloaded. See slow_machine.rs. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#define LATE_SECONDS 2
/* A test gets one part in this many of a core. */
#define CPU_PARTS 20
/* The CPU time that a test may use without a pause, and the interval between checks, in microseconds. */
#define SLICE 5000

/* The names that the engine gives to its threads. */
static const char *const THREADS[] = {
    "watch", "store-watch", "store-maintain", "lease", "liveness", "lookup", "probe",
    "dhcp", "dhcp-renew", "dhcp6", "dns-redirect", "multicast", "flows",
};

/* The runner inherits the library too, but only its tests have NEXTEST_RUN_ID. */
static bool is_enabled(const char *variable) {
    return getenv(variable) && getenv("NEXTEST_RUN_ID");
}

/* A Rust thread names itself before it runs its closure. */
int pthread_setname_np(pthread_t thread, const char *name) {
    for (size_t i = 0; i < sizeof THREADS / sizeof *THREADS; i++) {
        if (strcmp(name, THREADS[i]) == 0 && is_enabled("TRUNKLINE_LATE_THREADS")) {
            sleep(LATE_SECONDS);
        }
    }

    int (*set_name)(pthread_t, const char *) = dlsym(RTLD_NEXT, "pthread_setname_np");
    return set_name(thread, name);
}

static long long microseconds(clockid_t clock) {
    struct timespec time;
    if (clock_gettime(clock, &time) != 0) {
        /* The test has ended. */
        _exit(0);
    }
    return time.tv_sec * 1000000LL + time.tv_nsec / 1000;
}

/* Stops the test whenever it has used more than its share, as a cgroup's quota would. This needs no privileges. */
static void throttle(pid_t test, clockid_t cpu) {
    long long last = 0;
    long long paid_until = microseconds(CLOCK_MONOTONIC);
    for (;;) {
        usleep(SLICE);
        long long used = microseconds(cpu);
        long long now = microseconds(CLOCK_MONOTONIC);

        /* An idle test saves up at most one slice. */
        long long earliest = now - SLICE * CPU_PARTS;
        paid_until = (paid_until > earliest ? paid_until : earliest) + (used - last) * CPU_PARTS;
        last = used;
        if (paid_until > now) {
            kill(test, SIGSTOP);
            usleep(paid_until - now);
            kill(test, SIGCONT);
        }
    }
}

__attribute__((constructor)) static void start_throttling(void) {
    if (!is_enabled("TRUNKLINE_LITTLE_CPU")) {
        return;
    }

    pid_t test = getpid();
    clockid_t cpu;
    pid_t child = clock_getcpuclockid(test, &cpu) == 0 ? fork() : -1;
    if (child < 0) {
        abort();
    }
    if (child == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        /* The runner waits for the end of the test's output. */
        close(STDOUT_FILENO);
        close(STDERR_FILENO);
        throttle(test, cpu);
    }
}
