// The ways of C's stdio. See ../doc.go for the protocol. Functions return whether they have succeeded.
#include <errno.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

static char buffer[1 << 20];

static bool is(const char *a, const char *b) { return strcmp(a, b) == 0; }

static bool follow(FILE *in, FILE *out, bool again) {
	setlinebuf(out);
	fputs("open\n", out);
	for (;; usleep(20000)) {
		while (fgets(buffer, sizeof buffer, in)) {
			fputs(buffer, out);
			if (is(buffer, "end\n")) return true;
		}
		if (!again || ferror(in)) return !ferror(in);
		clearerr(in);
	}
}

static bool move(const char *way, FILE *in, FILE *out) {
	if (is(way, "whole") || is(way, "write")) {
		if (fseek(in, 0, SEEK_END) != 0) return false;
		size_t size = ftell(in);
		rewind(in);
		errno = EFBIG;
		if (size > sizeof buffer) return false;
		fwrite(buffer, 1, fread(buffer, 1, size, in), out);
	} else if (is(way, "lines")) {
		while (fgets(buffer, sizeof buffer, in)) fputs(buffer, out);
	} else if (is(way, "stream")) {
		for (size_t n; (n = fread(buffer, 1, BUFSIZ, in)) > 0;) fwrite(buffer, 1, n, out);
	} else if (is(way, "pieces")) { // as on stderr
		setbuf(out, NULL);
		buffer[fread(buffer, 1, BUFSIZ, in)] = 0;
		char *rest = strchr(buffer, ' ') + 1;
		if (fwrite(buffer, rest - buffer, 1, out) == 1) fputs(rest, out);
	} else {
		return follow(in, out, is(way, "reread"));
	}
	return !ferror(in) && !ferror(out);
}

static bool perform(const char *way, const char *src, const char *dst, const char *request) {
	FILE *in = fopen(src, *request ? "r+" : "r");
	if (!in) return false;
	bool asked = !*request || (fprintf(in, "%s\n", request) > 0 && fflush(in) == 0);
	FILE *out = asked ? fopen(dst, "w") : NULL;
	bool ok = out && move(way, in, out);
	if (out && fclose(out) != 0) ok = false;
	return fclose(in) == 0 && ok;
}

int main(void) {
	setlinebuf(stdout);
	for (char call[16384]; fgets(call, sizeof call, stdin);) {
		char *rest = call + strlen("c-"), *fields[4];
		for (int i = 0; i < 4; i++) fields[i] = strsep(&rest, "\t\n");
		puts(perform(fields[0], fields[1], fields[2], fields[3]) ? "ok" : strerror(errno));
	}
}
