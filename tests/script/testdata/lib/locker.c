/* clocker A B takes a shared lock on bytes 10 to 19 of A, passes the barrier, and takes flock(2) on B. */
#include <fcntl.h>
#include <stdlib.h>
#include <sys/file.h>

int main(int argc, char **argv) {
	struct flock range = {.l_type = F_RDLCK, .l_start = 10, .l_len = 10};
	return argc != 3 || fcntl(open(argv[1], O_RDWR | O_CREAT, 0644), F_SETLKW, &range) || system("sh barrier") ||
	       flock(open(argv[2], O_RDWR | O_CREAT, 0644), LOCK_EX);
}
