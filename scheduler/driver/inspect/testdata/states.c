// Its call frame information makes an unwinder keep 500,000 copies of the rules for 64 registers.
#include <unistd.h>

int main(void) {
	__asm__(".set n, 64\n.rept 64\n.cfi_same_value n\n.set n, n+1\n.endr\n"
	        ".rept 500000\n.cfi_remember_state\n.endr");
	return pause();
}
