// A relay on loopback that makes TCP connections behave as if their ends were far apart.
//
//     relay ROUND_TRIP_MS PORT:RELAY_PORT ...
//
// It forwards each connection from a RELAY_PORT to its PORT. Bytes leave half a round trip after they arrived, however
// many others are on their way. Once it listens, it answers each line of input with {}. It ends with its input.

#define _GNU_SOURCE
#include <err.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "clock.h"

enum { CHUNK_BYTES = 1 << 16, MOST_CHUNKS = 4096 };  // In one direction of a connection.

struct route { int listener; in_port_t port; };
struct direction { int from, to; };
struct chunk { int64_t due; ssize_t size; char *bytes; };  // One without bytes is the end of the stream.

static int64_t one_way_ns;

static pthread_t start(void *(*work)(void *), void *argument) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, work, argument)) errx(1, "cannot start a thread");
    return thread;
}

static struct sockaddr_in loopback(in_port_t port) {
    return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
}

static void turn_on(int socket, int level, int option) { setsockopt(socket, level, option, &(int){1}, sizeof(int)); }

static struct chunk receive(int from) {
    char buffer[CHUNK_BYTES];
    const ssize_t size = recv(from, buffer, sizeof buffer, 0);
    struct chunk chunk = {.due = now() + one_way_ns, .size = size};
    if (size > 0) {
        if (!(chunk.bytes = malloc(size))) err(1, "malloc");
        memcpy(chunk.bytes, buffer, size);
    }
    return chunk;
}

// Forwards one direction until its end has arrived.
static void *carry(void *argument) {
    const struct direction *direction = argument;
    struct chunk chunks[MOST_CHUNKS];
    int from = direction->from;
    turn_on(direction->to, IPPROTO_TCP, TCP_NODELAY);
    for (uint64_t oldest = 0, next = 0; from >= 0 || oldest < next;) {
        const int64_t due = oldest < next ? chunks[oldest % MOST_CHUNKS].due : NEVER;
        if (due <= now()) {
            const struct chunk chunk = chunks[oldest++ % MOST_CHUNKS];
            // If this fails, the opposite direction ends too, which tells the sender.
            if (chunk.bytes) send(direction->to, chunk.bytes, chunk.size, MSG_NOSIGNAL);
            free(chunk.bytes);
        } else if (wait_readable(next - oldest < MOST_CHUNKS ? from : -1, due)) {
            const struct chunk chunk = receive(from);
            chunks[next++ % MOST_CHUNKS] = chunk;
            if (!chunk.bytes) from = -1;
        }
    }
    shutdown(direction->to, SHUT_WR);
    return NULL;
}

static void *carry_both_ways(void *argument) {
    struct direction *forth = argument;
    struct direction back = {.from = forth->to, .to = forth->from};
    const pthread_t other = start(carry, &back);
    carry(forth);
    pthread_join(other, NULL);
    close(forth->from);
    close(forth->to);
    free(forth);
    return NULL;
}

static void *accept_all(void *argument) {
    const struct route *route = argument;
    const struct sockaddr_in member = loopback(route->port);
    for (;;) {
        struct direction *forth = malloc(sizeof *forth);
        if (!forth) err(1, "malloc");
        forth->from = accept(route->listener, NULL, NULL);
        forth->to = socket(AF_INET, SOCK_STREAM, 0);
        if (forth->from < 0 || forth->to < 0) err(1, "cannot take a connection");
        // If the member is not there, the way back ends at once, and the caller sees a closed connection.
        connect(forth->to, (const struct sockaddr *)&member, sizeof member);
        pthread_detach(start(carry_both_ways, forth));
    }
    return NULL;
}

static int listen_on(in_port_t port) {
    const struct sockaddr_in address = loopback(port);
    const int listener = socket(AF_INET, SOCK_STREAM, 0);
    turn_on(listener, SOL_SOCKET, SO_REUSEADDR);
    if (bind(listener, (const struct sockaddr *)&address, sizeof address) || listen(listener, SOMAXCONN)) {
        err(1, "cannot listen on port %u", port);
    }
    return listener;
}

int main(int count, char **words) {
    if (count < 3) errx(2, "usage: ROUND_TRIP_MS PORT:RELAY_PORT ...");
    one_way_ns = atof(words[1]) * 1e6 / 2;
    wake_punctually();
    struct route routes[count];
    for (int next = 2; next < count; next++) {
        in_port_t relay;
        if (sscanf(words[next], "%hu:%hu", &routes[next].port, &relay) != 2) errx(2, "%s is no route", words[next]);
        routes[next].listener = listen_on(relay);
        start(accept_all, &routes[next]);
    }
    for (int letter; (letter = getchar()) != EOF;) {
        if (letter == '\n') dprintf(STDOUT_FILENO, "{}\n");
    }
    exit(0);
}
