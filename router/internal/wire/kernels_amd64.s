//go:build amd64 && !purego

#include "textflag.h"

// Both kernels start behind a comma or the white space after it, at pos >= 8. They take elements
// of the form `digits,` or ` digits,` and stop before a step that has anything else, that does not
// fit into dst, or that has fewer than 64 bytes of text left. They never report an error.

// FILL sets every quadword of a vector to a constant.
#define FILL(c, X, Y) \
	MOVQ         $c, AX \
	VMOVQ        AX, X  \
	VPBROADCASTQ X, Y

// BITS joins the sign bits of the bytes of Y2 and Y3.
#define BITS(R) \
	VPMOVMSKB Y2, R   \
	VPMOVMSKB Y3, AX  \
	SHLQ      $32, AX \
	ORQ       AX, R

// EQUAL sets a bit for each byte of Y0 and Y1 that equals those of Y.
#define EQUAL(Y, R) \
	VPCMPEQB Y, Y0, Y2 \
	VPCMPEQB Y, Y1, Y3 \
	BITS(R)

// TOKEN loads the eight bytes before the next comma in R8.
#define TOKEN(Y) \
	TZCNTQ       R8, AX \
	BLSRQ        R8, R8 \
	VPBROADCASTQ -8(SI)(AX*1), Y

// QUADS turns each quadword into two numbers of four digits. With the bytes reversed, subtracting
// 1 from the mask of separators selects the digits up to the first separator.
#define QUADS(Y) \
	VPSHUFB    Y11, Y, Y  \
	VPCMPGTB   Y, Y15, Y2 \
	VPSUBUSB   Y15, Y, Y  \
	VPADDQ     Y7, Y2, Y2 \
	VPAND      Y2, Y, Y   \
	VPMADDUBSW Y10, Y, Y  \
	VPMADDWD   Y9, Y, Y

DATA reverse<>+0(SB)/8, $0x0001020304050607
DATA reverse<>+8(SB)/8, $0x08090a0b0c0d0e0f
GLOBL reverse<>(SB), RODATA|NOPTR, $16

// func tokenKernel(dst []uint32, text []byte, pos int) (n, next int)
TEXT ·tokenKernel(SB), NOSPLIT, $0-72
	MOVQ dst_base+0(FP), DI
	MOVQ dst_len+8(FP), DX
	LEAQ -32(DI)(DX*4), DX // the last place for a step's tokens
	MOVQ text_base+24(FP), SI
	MOVQ text_len+32(FP), BX
	LEAQ -64(SI)(BX*1), BX // the last start of a step
	ADDQ pos+48(FP), SI
	FILL(0x3030303030303030, X15, Y15)
	FILL(0x2c2c2c2c2c2c2c2c, X14, Y14)
	FILL(0x2020202020202020, X13, Y13)
	FILL(0x0909090909090909, X12, Y12)
	FILL(0x0a010a010a010a01, X10, Y10)
	FILL(0x0064000100640001, X9, Y9)
	FILL(0x2710000127100001, X8, Y8)
	VBROADCASTI128 reverse<>(SB), Y11
	VPCMPEQB       Y7, Y7, Y7

step:
	CMPQ SI, BX
	JGT  done
	CMPQ DI, DX
	JGT  done
	VMOVDQU (SI), Y0
	VMOVDQU 32(SI), Y1
	EQUAL(Y14, R8)    // commas
	MOVL    $0x80, CX
	PDEPQ   R8, CX, CX
	TZCNTQ  CX, CX    // the eighth
	JCS     done
	EQUAL(Y13, R9)    // spaces
	EQUAL(Y15, R10)   // zeros
	VPSUBB   Y15, Y0, Y0
	VPSUBB   Y15, Y1, Y1
	VPMINUB  Y12, Y0, Y2
	VPMINUB  Y12, Y1, Y3
	VPCMPEQB Y0, Y2, Y2
	VPCMPEQB Y1, Y3, Y3
	BITS(R11)         // digits

	// R13 collects the bytes that are out of place.
	LEAQ  (R11)(R11*1), R12 // bytes after a digit
	LEAQ  1(R8)(R8*1), R13  // bytes after a comma
	ANDQ  R9, R13           // valid spaces
	MOVQ  R8, AX
	ANDQ  R12, AX           // valid commas
	ORQ   AX, R13
	ORQ   R11, R13
	NOTQ  R13
	ANDNQ R10, R12, AX
	ADDQ  AX, AX
	ANDQ  R11, AX           // digits after a leading zero
	ORQ   AX, R13
	ANDQ  R11, R12
	LEAQ  (R12*4), AX
	ANDQ  AX, R12
	MOVQ  R12, AX
	SHLQ  $4, AX
	ANDQ  AX, R12           // eighth digits
	ORQ   R12, R13
	INCQ  CX
	BZHIQ CX, R13, R13
	JNZ   done

	// VPACKUSDW works within lanes, so Y0 gets tokens 0, 1, 4 and 5.
	TOKEN(Y0)
	TOKEN(Y2)
	VPBLENDD $0x0c, Y2, Y0, Y0
	TOKEN(Y1)
	TOKEN(Y2)
	VPBLENDD $0x0c, Y2, Y1, Y1
	TOKEN(Y2)
	VPBLENDD $0x30, Y2, Y0, Y0
	TOKEN(Y2)
	VPBLENDD $0xc0, Y2, Y0, Y0
	TOKEN(Y2)
	VPBLENDD $0x30, Y2, Y1, Y1
	ADDQ         CX, SI
	VPBROADCASTQ -9(SI), Y2
	VPBLENDD     $0xc0, Y2, Y1, Y1
	QUADS(Y0)
	QUADS(Y1)
	VPACKUSDW Y1, Y0, Y0
	VPMADDWD  Y8, Y0, Y0
	VMOVDQU   Y0, (DI)
	ADDQ      $32, DI
	JMP       step

done:
	VZEROUPPER
	SUBQ dst_base+0(FP), DI
	SHRQ $2, DI
	MOVQ DI, n+56(FP)
	SUBQ text_base+24(FP), SI
	MOVQ SI, next+64(FP)
	RET

// HEAD reads the element between the offsets R10 and end, apart from its last 16 digits. It sets
// sign to 0 or -1, and X to the one to four digits before those, right-aligned in a doubleword.
#define HEAD(end, sign, X) \
	CMPB    (SI)(R10*1), $0x20 \
	LEAQ    1(R10), AX         \
	CMOVQEQ AX, R10            \
	MOVBLZX (SI)(R10*1), AX    \
	XORL    $0x2d, AX          \
	CMPL    AX, $1             \
	SBBQ    sign, sign         \
	SUBQ    sign, R10          \
	LEAQ    20(R10), CX        \
	SUBQ    end, CX            \
	CMPQ    CX, $3             \
	JHI     done               \
	MOVL    (SI)(R10*1), AX    \
	XORL    $0x30303030, AX    \
	TESTB   AL, AL             \
	JZ      done               \
	SHLL    $3, CX             \
	SHLXL   CX, AX, AX         \
	VMOVD   AX, X

// VALUE joins the last 16 digits in the low quadword of X with the head in its third doubleword.
// It leaves a head of 1844, or 922 with a sign, to the caller, so that nothing overflows.
#define VALUE(X, sign, at) \
	VMOVQ   X, AX          \
	VPEXTRD $2, X, CX      \
	MOVL    $922, R10      \
	ANDNL   R10, sign, R10 \
	ADDL    $922, R10      \
	CMPL    CX, R10        \
	JCC     done           \
	IMULQ   R13, CX        \
	ADDQ    CX, AX         \
	XORQ    sign, AX       \
	SUBQ    sign, AX       \
	MOVQ    AX, at(DI)

// func hashKernel(dst []uint64, text []byte, pos int) (n, next int)
TEXT ·hashKernel(SB), NOSPLIT, $0-72
	MOVQ dst_base+0(FP), DI
	MOVQ dst_len+8(FP), DX
	LEAQ -16(DI)(DX*8), DX
	MOVQ text_base+24(FP), SI
	MOVQ text_len+32(FP), BX
	LEAQ -64(SI)(BX*1), BX
	ADDQ pos+48(FP), SI
	FILL(0x3030303030303030, X15, Y15)
	FILL(0x2c2c2c2c2c2c2c2c, X14, Y14)
	FILL(0x0909090909090909, X12, Y12)
	FILL(0x010a010a010a010a, X10, Y10)
	FILL(0x0001006400010064, X9, Y9)
	FILL(0x0001271000012710, X8, Y8)
	FILL(100000000, X7, Y7)
	MOVQ $10000000000000000, R13

step:
	CMPQ SI, BX
	JGT  done
	CMPQ DI, DX
	JGT  done
	VMOVDQU (SI), Y0
	VMOVDQU 32(SI), Y1
	EQUAL(Y14, R8)
	BLSRQ  R8, R9
	TZCNTQ R8, R8 // the first comma, or 64
	TZCNTQ R9, R9 // the second
	XORL   R10, R10
	HEAD(R8, R11, X1)
	LEAQ   1(R8), R10
	HEAD(R9, R12, X2)

	// Each lane has one hash: its head in Y1, and its last 16 digits in Y0.
	VINSERTI128 $1, X2, Y1, Y1
	VMOVDQU     -16(SI)(R8*1), X0
	VINSERTI128 $1, -16(SI)(R9*1), Y0, Y0
	VPXOR       Y15, Y0, Y0
	VPMAXUB     Y0, Y1, Y2
	VPSUBUSB    Y12, Y2, Y2
	VPTEST      Y2, Y2
	JNZ         done
	VPMADDUBSW  Y10, Y0, Y0
	VPMADDUBSW  Y10, Y1, Y1
	VPMADDWD    Y9, Y0, Y0
	VPMADDWD    Y9, Y1, Y1
	VPACKUSDW   Y0, Y0, Y0
	VPMADDWD    Y8, Y0, Y0
	VPSRLQ      $32, Y0, Y2
	VPMULUDQ    Y7, Y0, Y0
	VPADDQ      Y2, Y0, Y0
	VPUNPCKLQDQ Y1, Y0, Y0
	VEXTRACTI128 $1, Y0, X1
	VALUE(X0, R11, 0)
	VALUE(X1, R12, 8)
	LEAQ 1(SI)(R9*1), SI
	ADDQ $16, DI
	JMP  step

done:
	VZEROUPPER
	SUBQ dst_base+0(FP), DI
	SHRQ $3, DI
	MOVQ DI, n+56(FP)
	SUBQ text_base+24(FP), SI
	MOVQ SI, next+64(FP)
	RET
