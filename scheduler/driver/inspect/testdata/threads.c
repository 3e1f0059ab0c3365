// Has a thread in each situation that needs its own way of unwinding. Exits if a wait is interrupted.
#include <alloca.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <unistd.h>

#define KEEP __attribute__((noipa))

volatile long counter;
char *sparse, *shared, *secret;

KEEP void spin(void) { for (;;) counter++; }
KEEP void *spinner(void *arg) { spin(); return arg; }

KEEP int compare(const void *a, const void *b) { for (;;) pause(); }
KEEP void *sorter(void *arg) { int v[2] = {0}; qsort(v, 2, sizeof *v, compare); return arg; }

KEEP void handler(int signal) { for (;;) pause(); }
KEEP void *signalled(void *arg) { signal(SIGUSR1, handler); raise(SIGUSR1); return arg; }

KEEP void grown(int n) { char *p = alloca(n); memset(p, 0, n); counter += read(0, p, n); }
KEEP void *grower(void *arg) { grown(3000); return arg; }

KEEP void recurse(int n) { if (n) recurse(n - 1); else pause(); counter++; }
KEEP void *deep(void *arg) { recurse(1000); return arg; }

KEEP void *poller(void *arg) {
	struct epoll_event event;
	for (int fd = epoll_create(1); epoll_wait(fd, &event, 1, 1) == 0;)
		for (int i = 0; i < 100000; i++) counter++;
	exit(1);
}

// The buffer of inner covers the return addresses that litter leaves behind.
KEEP void litter(int n) { if (n) litter(n - 1); counter++; }
KEEP void inner(void) { char buffer[512]; counter += read(0, buffer, sizeof buffer); }
static inline void inlined(void) { litter(20); inner(); counter++; }
KEEP void outer(void) { inlined(); counter++; }

int main(int argc, char **argv) {
	void *(*starts[])(void *) = {spinner, sorter, sorter, signalled, grower, deep, poller};
	int access = PROT_READ | PROT_WRITE;
	pthread_t thread;
	sparse = mmap(0, 1L << 32, access, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
	shared = mmap(0, 1L << 30, access, MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
	secret = mmap(0, 4096, access, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	strcpy(sparse + (1 << 30), "far away");
	strcpy(shared + (1 << 20), "in common");
	strcpy(secret, "hidden");
	madvise(secret, 4096, MADV_DONTDUMP);
	for (int i = 0; i < 6 + (argc > 1); i++) pthread_create(&thread, 0, starts[i], 0);
	outer();
	return 0;
}
