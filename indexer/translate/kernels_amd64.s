//go:build amd64 && !race && !purego

#include "textflag.h"

// kernels_amd64.h defines the kernels, and is included once for AVX-512 and once for AVX2. SCAN scans
// the bucket at BX+at and returns two bit masks:
//
//	AX  the used entries that have the tag of probe DX (4(DX))
//	CX  the used entries
//
// Bit 15 corresponds to the spill word after the entries. SCAN may clobber R10. MASK must run first.
//
// PUT follows SCAN, and writes the entry of probe DX to the bucket's first free one, if there is any. It may
// clobber AX and CX.

#define PROBE ·probeAVX512(SB)
#define LOOK ·scanAVX512(SB)
#define ENTER ·enterAVX512(SB)
#define TAKE ·takeAVX512(SB)

#define MASK(mask) \
	MOVL mask, AX; \
	VMOVD AX, X2; \
	VPBROADCASTD X2, Z2; \
	MOVL $0x7fff, AX; \
	KMOVW AX, K3

#define SCAN(at) \
	VMOVDQU32 at(BX), Z0; \
	VPXORD.BCST 4(DX), Z0, Z1; \
	VPTESTMD Z0, Z0, K2; \
	VPTESTNMD Z2, Z1, K2, K1; \
	KMOVW K1, AX; \
	KMOVW K2, CX

// The whole bucket is written, so that the address of the store does not depend on the scan. The next
// keys' loads would otherwise wait for it.
#define PUT \
	VMOVD 4(DX), X1; \
	VMOVD 12(DX), X3; \
	VPOR X3, X1, X1; \
	KANDNW K3, K2, K2; \
	VPEXPANDD Z1, K2, Z0; \
	VMOVDQU32 Z0, (BX)

#include "kernels_amd64.h"

#undef PROBE
#undef LOOK
#undef ENTER
#undef TAKE
#undef MASK
#undef SCAN
#undef PUT

#define PROBE ·probeAVX2(SB)
#define LOOK ·scanAVX2(SB)
#define ENTER ·enterAVX2(SB)
#define TAKE ·takeAVX2(SB)

#define MASK(mask) \
	MOVL mask, AX; \
	VMOVD AX, X2; \
	VPBROADCASTD X2, Y2; \
	VPXOR Y3, Y3, Y3

#define SCAN(at) \
	VMOVDQU at(BX), Y0; \
	VMOVDQU 32+at(BX), Y1; \
	VPBROADCASTD 4(DX), Y4; \
	VPXOR Y4, Y0, Y5; \
	VPXOR Y4, Y1, Y6; \
	VPAND Y2, Y5, Y5; \
	VPAND Y2, Y6, Y6; \
	VPCMPEQD Y3, Y5, Y5; \
	VPCMPEQD Y3, Y6, Y6; \
	VPCMPEQD Y3, Y0, Y0; \
	VPCMPEQD Y3, Y1, Y1; \
	VMOVMSKPS Y0, CX; \
	VMOVMSKPS Y1, R10; \
	SHLL $8, R10; \
	ORL  R10, CX; \
	XORL $0xffff, CX; \
	VMOVMSKPS Y5, AX; \
	VMOVMSKPS Y6, R10; \
	SHLL $8, R10; \
	ORL  R10, AX; \
	ANDL CX, AX

#define PUT \
	FREE(CX); \
	MOVL 4(DX), AX; \
	ORL  12(DX), AX; \
	MOVL AX, (CX)

#include "kernels_amd64.h"

// func locate(keys *uint64, blocks *probe, n int, table *uint32, buckets, mul uint64, tagMask uint32)
TEXT ·locate(SB), NOSPLIT, $0-52
	MOVQ keys+0(FP), R8
	MOVQ blocks+8(FP), R9
	MOVQ n+16(FP), SI
	MOVQ table+24(FP), R11
	MOVQ buckets+32(FP), R12
	MOVL tagMask+48(FP), R10
	MOVQ mul+40(FP), R13
	MOVQ $32, DI // buckets to prefetch; see AHEAD for the rest

key:
	MOVQ (R8), AX
	ADDQ $8, R8
	MOVQ AX, DX
	SHRQ $32, DX
	XORQ DX, AX
	IMULQ R13, AX
	MULQ R12
	SHRQ $32, AX
	ANDL R10, AX
	MOVL DX, 0(R9)
	MOVL AX, 4(R9)
	ADDQ $16, R9
	DECQ DI
	JS   located
	SHLQ $6, DX
	PREFETCHT1 (R11)(DX*1)

located:
	DECQ SI
	JNZ  key
	RET

// func prefetchHomes(keys *uint64, n int, table *uint32, buckets, mul uint64)
TEXT ·prefetchHomes(SB), NOSPLIT, $0-40
	MOVQ keys+0(FP), R8
	MOVQ n+8(FP), SI
	MOVQ table+16(FP), R11
	MOVQ buckets+24(FP), R12
	MOVQ mul+32(FP), R13

key:
	MOVQ (R8), AX
	ADDQ $8, R8
	MOVQ AX, DX
	SHRQ $32, DX
	XORQ DX, AX
	IMULQ R13, AX
	MULQ R12
	SHLQ $6, DX
	PREFETCHT1 (R11)(DX*1)
	DECQ SI
	JNZ  key
	RET

DATA halves<>+0(SB)/8, $0x00000000ffffffff
GLOBL halves<>(SB), RODATA|NOPTR, $8

// func locateAVX512(keys *uint64, blocks *probe, n int, table *uint32, buckets, mul uint64, tagMask uint32)
//
// locate for eight keys at a time; n is a multiple of eight. With h = x*2^32 + y, the
// high 64 bits of the 96 of h*buckets are x*buckets + y*buckets>>32: home and tag.
TEXT ·locateAVX512(SB), NOSPLIT, $0-52
	MOVQ keys+0(FP), R8
	MOVQ blocks+8(FP), R9
	MOVQ n+16(FP), SI
	MOVQ table+24(FP), R11
	VPBROADCASTQ buckets+32(FP), Z4
	MOVL tagMask+48(FP), AX
	SHLQ $32, AX
	ORQ  halves<>(SB), AX
	VPBROADCASTQ AX, Z5
	VPBROADCASTQ mul+40(FP), Z6
	MOVL $0x55, AX
	KMOVW AX, K1

eight:
	VMOVDQU64 (R8), Z0
	VPSRLQ $32, Z0, Z1
	VPXORQ Z1, Z0, Z0
	VPMULLQ Z6, Z0, Z0
	VPMULUDQ Z4, Z0, Z1
	VPSRLQ $32, Z0, Z0
	VPMULUDQ Z4, Z0, Z0
	VPSRLQ $32, Z1, Z1
	VPADDQ Z1, Z0, Z0
	VPROLQ $32, Z0, Z0
	VPANDQ Z5, Z0, Z0
	// Home and tag are the first half of a probe. The second half is not changed.
	VMOVDQU64 (R9), Z1
	VMOVDQU64 64(R9), Z2
	VEXTRACTI64X4 $1, Z0, Y3
	VPEXPANDQ Z0, K1, Z1
	VPEXPANDQ Z3, K1, Z2
	VMOVDQU64 Z1, (R9)
	VMOVDQU64 Z2, 64(R9)
#define FETCH(i) \
	MOVL i*16(R9), AX; \
	SHLQ $6, AX; \
	PREFETCHT1 (R11)(AX*1)
	FETCH(0)
	FETCH(1)
	FETCH(2)
	FETCH(3)
	FETCH(4)
	FETCH(5)
	FETCH(6)
	FETCH(7)
	ADDQ $64, R8
	ADDQ $128, R9
	SUBQ $8, SI
	JNZ  eight
	VZEROUPPER
	RET

// func splitAVX512(old, table *uint32, n uint64, oldMask uint32) (count int)
//
// Splits each bucket into two, unless the preceding bucket has spilled.
TEXT ·splitAVX512(SB), NOSPLIT, $0-40
	MOVQ old+0(FP), R8
	MOVQ table+8(FP), R9
	MOVQ n+16(FP), SI
	MOVL oldMask+24(FP), AX
	VPBROADCASTD AX, Z4
	MOVL $0x80000000, AX
	VPBROADCASTD AX, Z5
	MOVL $0x7fff, AX
	KMOVW AX, K3
	XORQ R10, R10
	MOVQ SI, AX
	SHLQ $6, AX
	MOVBLZX -4(R8)(AX*1), BX

bucket:
	VMOVDQU32 (R8), Z0
	TESTL BX, BX
	MOVBLZX 60(R8), BX
	JNZ  spilled
	VPTESTMD Z0, Z0, K3, K1
	VPTESTMD Z5, Z0, K1, K2
	VPANDD Z4, Z0, Z1
	VPANDND Z0, Z4, Z2
	VPSLLD $1, Z1, Z1
	VPORD Z2, Z1, Z1
	VPCOMPRESSD.Z Z1, K2, Z2
	KMOVW K1, AX
	POPCNTL AX, AX
	ADDQ AX, R10
	KANDNW K1, K2, K1
	VPCOMPRESSD.Z Z1, K1, Z1
	VMOVDQU32 Z1, (R9)
	VMOVDQU32 Z2, 64(R9)

spilled:
	ADDQ $64, R8
	ADDQ $128, R9
	DECQ SI
	JNZ  bucket
	VZEROUPPER
	MOVQ R10, count+32(FP)
	RET
