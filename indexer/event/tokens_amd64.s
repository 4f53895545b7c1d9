//go:build amd64 && !purego

#include "textflag.h"

// Where a token starts depends on all tokens before it. The kernel computes for every byte of a
// 16-byte lane where the next token would start, and composes that map with itself to jump 2, 4,
// 8 and 16 tokens. Only the offset of the first token passes from lane to lane.
//
// Offsets are stored plus 0x70: one beyond the lane has the sign bit, so VPSHUFB yields 0 for it.

#define FILL(c, X, Y) \
	MOVL         $c, AX \
	VMOVD        AX, X  \
	VPBROADCASTB X, Y

// JUMP looks offsets up in a map. Those beyond the lane stay as they are.
#define JUMP(offsets, map, out) \
	VPSHUFB offsets, map, out \
	VPMAXUB offsets, out, out

// REFINE doubles the list of offsets in Y0 by inserting the jump from each.
#define REFINE(map) \
	JUMP(Y0, map, Y5) \
	VPUNPCKLBW Y5, Y0, Y0

DATA offsets<>+0(SB)/8, $0x7776757473727170
DATA offsets<>+8(SB)/8, $0x7f7e7d7c7b7a7978
GLOBL offsets<>(SB), RODATA|NOPTR, $16

// Sizes of tokens by their first byte minus 0xcb, saturated. Other types get any size above 0.
DATA sizes<>+0(SB)/8, $0x0101010105030201
DATA sizes<>+8(SB)/8, $0x0101010101010101
GLOBL sizes<>(SB), RODATA|NOPTR, $16

// func tokenKernel(dst []uint32, b []byte, i int) (n, next int)
TEXT ·tokenKernel(SB), NOSPLIT, $0-72
	MOVQ dst_base+0(FP), DI
	MOVQ dst_len+8(FP), DX
	LEAQ -128(DI)(DX*4), DX // the last place for a step's tokens
	MOVQ b_base+24(FP), SI
	MOVQ b_len+32(FP), BX
	LEAQ -36(SI)(BX*1), BX  // the last start of a step
	ADDQ i+48(FP), SI
	VBROADCASTI128 offsets<>(SB), Y15
	VBROADCASTI128 sizes<>(SB), Y14
	FILL(0xcb, X13, Y13)
	FILL(2, X12, Y12)
	FILL(3, X11, Y11)
	FILL(0x10, X9, Y9)
	FILL(0x70, X8, Y8)      // the offset of the step's first token

step:
	CMPQ SI, BX
	JGT  done
	CMPQ DI, DX
	JGT  done
	VMOVDQU  (SI), Y6
	VPSUBUSB Y13, Y6, Y6
	VPSHUFB  Y6, Y14, Y7
	VPADDB   Y15, Y7, Y1
	JUMP(Y1, Y1, Y2)
	JUMP(Y2, Y2, Y3)
	JUMP(Y3, Y3, Y4)
	JUMP(Y4, Y4, Y5)

	// X7 becomes the offset of the next step's first token, and Y0 lists the tokens of each lane.
	VPSHUFB      X8, X5, X0
	VPSUBB       X9, X0, X0
	VEXTRACTI128 $1, Y5, X5
	VPSHUFB      X0, X5, X7
	VINSERTI128  $1, X0, Y8, Y0
	REFINE(Y4)
	REFINE(Y3)
	REFINE(Y2)
	REFINE(Y1)

	// Y1 to Y3 mark the tokens of type u8, u16 and u32.
	VMOVDQU   (SI), Y4
	VPSHUFB   Y0, Y4, Y4
	VPSUBUSB  Y13, Y4, Y6
	VPCMPEQB  Y12, Y6, Y2
	VPCMPEQB  Y11, Y6, Y3
	VPADDB    Y6, Y6, Y6
	VPCMPEQB  Y12, Y6, Y1
	VPOR      Y1, Y2, Y5
	VPOR      Y3, Y5, Y5
	VPANDN    Y4, Y5, Y5
	VPMOVMSKB Y5, AX
	TESTL     AX, AX
	JNZ       done
	VPSUBB    X9, X7, X8

	// The four bytes of the values, lowest first, go to Y4, Y1, Y6 and Y5.
	VMOVDQU   1(SI), Y5
	VPSHUFB   Y0, Y5, Y5
	VMOVDQU   2(SI), Y6
	VPSHUFB   Y0, Y6, Y6
	VMOVDQU   4(SI), Y7
	VPSHUFB   Y0, Y7, Y7
	VPBLENDVB Y1, Y5, Y4, Y4
	VPBLENDVB Y2, Y6, Y4, Y4
	VPBLENDVB Y3, Y7, Y4, Y4
	VMOVDQU   3(SI), Y1
	VPSHUFB   Y0, Y1, Y1
	VPAND     Y3, Y1, Y1
	VPAND     Y2, Y5, Y2
	VPOR      Y2, Y1, Y1
	VPAND     Y3, Y6, Y6
	VPAND     Y3, Y5, Y5

	VPMOVMSKB Y0, AX
	MOVL      AX, CX
	ORL       $0x10000, CX
	TZCNTL    CX, CX        // tokens of the first lane
	LEAQ      (DI)(CX*4), R8
	MOVL      AX, CX
	SHRL      $16, CX
	ORL       $0x10000, CX
	TZCNTL    CX, CX        // and of the second

	// The first lane is stored first, because the second overwrites its excess.
	VPUNPCKLBW Y1, Y4, Y2
	VPUNPCKLBW Y5, Y6, Y3
	VPUNPCKLWD Y3, Y2, Y0
	VPUNPCKHWD Y3, Y2, Y7
	VMOVDQU    X0, (DI)
	VMOVDQU    X7, 16(DI)
	NOTL       AX
	TESTL      $0x01000100, AX
	JNZ        dense

second:
	VEXTRACTI128 $1, Y0, (R8)
	VEXTRACTI128 $1, Y7, 16(R8)
	LEAQ         (R8)(CX*4), DI
	ADDQ         $32, SI
	JMP          step

dense: // a lane has more than eight tokens
	VPUNPCKHBW   Y1, Y4, Y2
	VPUNPCKHBW   Y5, Y6, Y3
	VPUNPCKLWD   Y3, Y2, Y1
	VPUNPCKHWD   Y3, Y2, Y4
	VMOVDQU      X1, 32(DI)
	VMOVDQU      X4, 48(DI)
	VEXTRACTI128 $1, Y1, 32(R8)
	VEXTRACTI128 $1, Y4, 48(R8)
	JMP          second

done:
	VMOVD X8, AX
	ANDL  $15, AX
	VZEROUPPER
	ADDQ  AX, SI
	SUBQ  b_base+24(FP), SI
	MOVQ  SI, next+64(FP)
	SUBQ  dst_base+0(FP), DI
	SHRQ  $2, DI
	MOVQ  DI, n+56(FP)
	RET
