#include "textflag.h"

// func Ticks() uint64
// RDTSCP waits for earlier instructions, so that the work that is measured is done.
TEXT ·Ticks(SB), NOSPLIT, $0-8
	RDTSCP
	SHLQ $32, DX
	ORQ  DX, AX
	MOVQ AX, ret+0(FP)
	RET
