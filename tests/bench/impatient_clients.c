// The HTTP/1.1 pool of impatient_clients.py, for rates that Python cannot reach. overloaded_node.py builds and runs it.
//
//     impatient_clients PORT RATE SECONDS IN_FLIGHT_MAX COUNTED_FROM_S COUNTED_UNTIL_S
//
// It sends `GET /` to a port on loopback, opens a connection whenever all of its connections are busy, and gives up on a request
// after 2 s. It prints how many requests it sent in the counted interval, and how many of those got status 200.

#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/queue.h>
#include <time.h>
#include <unistd.h>

#define TIMEOUT_S 2.0
// The most requests that start between two polls.
#define BATCH_MAX 200
// The kernel's search for a free port is slow once an address has used half of them.
#define SOURCE_ADDRESSES 32

static const char REQUEST[] = "GET / HTTP/1.1\r\nhost: localhost\r\n\r\n";
static const char LENGTH_HEADER[] = "\r\ncontent-length:";

typedef struct Connection {
    TAILQ_ENTRY(Connection) link;
    int socket;
    bool is_connected;
    bool is_busy;
    bool is_counted;
    double sent_s;
    size_t received;
    char response[1024];
} Connection;

// `busy` has the oldest request first.
static TAILQ_HEAD(, Connection) busy = TAILQ_HEAD_INITIALIZER(busy), idle = TAILQ_HEAD_INITIALIZER(idle);
static int epoll, port;
static long in_flight, opened, served;

static double monotonic_s(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

static Connection *open_connection(void) {
    Connection *connection = calloc(1, sizeof *connection);
    if (!connection) err(1, "calloc");
    connection->socket = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    if (connection->socket < 0) err(1, "socket");

    int on = 1;
    struct sockaddr_in source = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK + opened++ % SOURCE_ADDRESSES)}};
    struct sockaddr_in target = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}, .sin_port = htons(port)};
    if (setsockopt(connection->socket, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, &on, sizeof on) < 0) err(1, "setsockopt");
    if (bind(connection->socket, (struct sockaddr *)&source, sizeof source) < 0) err(1, "bind");
    if (connect(connection->socket, (struct sockaddr *)&target, sizeof target) < 0 && errno != EINPROGRESS) err(1, "connect");

    struct epoll_event event = {.events = EPOLLOUT, .data.ptr = connection};
    if (epoll_ctl(epoll, EPOLL_CTL_ADD, connection->socket, &event) < 0) err(1, "epoll_ctl");
    return connection;
}

static void close_connection(Connection *connection) {
    if (connection->is_busy) {
        TAILQ_REMOVE(&busy, connection, link);
        in_flight--;
    } else {
        TAILQ_REMOVE(&idle, connection, link);
    }
    close(connection->socket);
    free(connection);
}

static void send_request(Connection *connection) {
    if (send(connection->socket, REQUEST, strlen(REQUEST), MSG_NOSIGNAL) != (ssize_t)strlen(REQUEST)) close_connection(connection);
}

static void start_request(double now_s, bool is_counted) {
    Connection *connection = TAILQ_FIRST(&idle);
    if (connection) {
        TAILQ_REMOVE(&idle, connection, link);
    } else {
        connection = open_connection();
    }

    connection->is_busy = true;
    connection->is_counted = is_counted;
    connection->sent_s = now_s;
    connection->received = 0;
    TAILQ_INSERT_TAIL(&busy, connection, link);
    in_flight++;
    if (connection->is_connected) send_request(connection);
}

static void on_connected(Connection *connection) {
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = connection};
    if (epoll_ctl(epoll, EPOLL_CTL_MOD, connection->socket, &event) < 0) err(1, "epoll_ctl");
    connection->is_connected = true;
    send_request(connection);
}

static bool has_whole_response(const Connection *connection) {
    const char *head_end = strstr(connection->response, "\r\n\r\n");
    if (!head_end) return false;
    const char *length = strcasestr(connection->response, LENGTH_HEADER);
    if (!length) errx(1, "a response has no content-length");
    return head_end + 4 + atol(length + strlen(LENGTH_HEADER)) <= connection->response + connection->received;
}

static void on_readable(Connection *connection) {
    size_t room = sizeof connection->response - 1 - connection->received;
    if (room == 0) errx(1, "a response is too long");
    ssize_t count = recv(connection->socket, connection->response + connection->received, room, 0);
    if (count <= 0 || !connection->is_busy) {
        close_connection(connection);
        return;
    }

    connection->received += count;
    connection->response[connection->received] = 0;
    if (!has_whole_response(connection)) return;

    served += connection->is_counted && atoi(connection->response + strlen("HTTP/1.1 ")) == 200;
    connection->is_busy = false;
    TAILQ_REMOVE(&busy, connection, link);
    TAILQ_INSERT_HEAD(&idle, connection, link);
    in_flight--;
}

int main(int argc, char **argv) {
    if (argc != 7) errx(2, "usage: PORT RATE SECONDS IN_FLIGHT_MAX COUNTED_FROM_S COUNTED_UNTIL_S");
    port = atoi(argv[1]);
    double rate = atof(argv[2]);
    double seconds = atof(argv[3]);
    long in_flight_max = atol(argv[4]);
    double counted_from_s = atof(argv[5]);
    double counted_until_s = atof(argv[6]);
    epoll = epoll_create1(0);
    if (epoll < 0) err(1, "epoll_create1");

    long sent = 0, counted = 0;
    double begun_s = monotonic_s();
    for (double now_s = 0; now_s < seconds; now_s = monotonic_s() - begun_s) {
        while (!TAILQ_EMPTY(&busy) && TAILQ_FIRST(&busy)->sent_s + TIMEOUT_S < now_s) close_connection(TAILQ_FIRST(&busy));

        bool is_counted = counted_from_s <= now_s && now_s < counted_until_s;
        for (int batch = 0; batch < BATCH_MAX && sent <= now_s * rate && in_flight < in_flight_max; batch++) {
            start_request(now_s, is_counted);
            sent++;
            counted += is_counted;
        }

        struct epoll_event events[1024];
        int count = epoll_wait(epoll, events, 1024, 1);
        for (int index = 0; index < count; index++) {
            Connection *connection = events[index].data.ptr;
            if (connection->is_connected) {
                on_readable(connection);
            } else {
                on_connected(connection);
            }
        }
    }
    printf("%ld %ld\n", counted, served);
    return 0;
}
