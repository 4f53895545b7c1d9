// Included by kernels_amd64.s for each instruction set, with PROBE, LOOK, ENTER, TAKE,
// MASK and SCAN defined.
//
// Keys have been located: hashed, and their home buckets prefetched. In ENTER and TAKE
// nothing branches on what only chance decides, such as whether a bucket
// is full: what the home bucket does not settle goes onto a list, and is searched further
// when all others are done. An entry with the right tag and the wrong key, or what looks
// like one, is left to the caller.
//
// R8 keys, R9 blocks (16 bytes each: home, tag, found, id), R11 table.

#ifndef HOME

// Takes the arguments. SI, DI and R12 begin at 0.
#define BEGIN \
	MOVQ keys+0(FP), R8; \
	MOVQ blocks+8(FP), R9; \
	MOVQ table+24(FP), R11; \
	MOVQ rest+48(FP), R13; \
	MASK(tagMask+40(FP)); \
	XORQ DI, DI; \
	XORQ SI, SI; \
	XORQ R12, R12

// DX is the block of key i, BX its home bucket.
#define HOME(i) \
	MOVQ i, DX; \
	SHLQ $4, DX; \
	ADDQ R9, DX; \
	MOVL 0(DX), BX; \
	SHLQ $6, BX; \
	ADDQ R11, BX

// Prefetches the home bucket of the key 16 after key i, or of the last. locate has asked for it
// before, but some CPUs drop prefetches that come faster than memory responds. It uses BX and DX.
#define AHEAD(i) \
	MOVQ n+16(FP), DX; \
	DECQ DX; \
	LEAQ 16(i), BX; \
	CMPQ BX, DX; \
	CMOVQGT DX, BX; \
	HOME(BX); \
	PREFETCHT0 (BX)

// R10 is the number of the bit that the tag of DX has in the filter of a bucket.
#define FILTER \
	MOVL 4(DX), R10; \
	SHRL $16, R10; \
	LEAL (R10)(R10*2), R10; \
	SHRL $13, R10; \
	ADDL $8, R10

// DX becomes the address of the key of block AX, less 8: a unit is five words.
#define UNIT \
	MOVQ chunks+56(FP), DX; \
	MOVL AX, R10; \
	SHRL $8, R10; \
	MOVQ (DX)(R10*8), DX; \
	MOVBLZX AX, AX; \
	MOVL AX, R10; \
	SHRL $2, R10; \
	ADDL R10, AX; \
	LEAQ (DX)(AX*8), DX

#endif

// func probe(keys *uint64, out *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (open int)
//
// SI key in hand, R12 open keys.
TEXT PROBE, NOSPLIT, $0-72
	BEGIN

body:
	CMPQ SI, n+16(FP)
	JGE  out
	AHEAD(SI)
	HOME(SI)
	INCQ SI
	SCAN(0)
	XORL $0xffff, CX
	SHLL $16, CX
	ANDL $0x7fff, AX
	ORL  AX, CX
	MOVL CX, 8(DX)
	MOVL $0, 12(DX)
	TESTL AX, AX
	JZ   none
	INCQ R12
	TZCNTL AX, AX
	MOVL (BX)(AX*4), BX
	MOVL tagMask+40(FP), AX
	NOTL AX
	ANDL BX, AX
	MOVL AX, 12(DX)
	UNIT
	PREFETCHT0 8(DX)
	JMP  body

none:
	// It may be in the next bucket, unless the filter denies its tag.
	FILTER
	SHRXL R10, 60(BX), R10
	TESTL $1, R10
	JNZ  past
	ORL  $0x80000000, CX
	MOVL CX, 8(DX)
	JMP  body

past:
	INCQ R12
	PREFETCHT0 64(BX)
	JMP  body

out:
	VZEROUPPER
	MOVQ R12, left+64(FP)
	RET

// func scan(bucket *[bucketWords]uint32, tag, tagMask uint32) uint32
TEXT LOOK, NOSPLIT, $0-20
	MOVQ bucket+0(FP), BX
	MASK(tagMask+12(FP))
	LEAQ tag+8(FP), DX
	SUBQ $4, DX
	SCAN(0)
	VZEROUPPER
	XORL $0xffff, CX
	SHLL $16, CX
	ANDL $0x7fff, AX
	ORL  AX, CX
	MOVL CX, ret+16(FP)
	RET

// func enter(keys *uint64, blocks *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (left int)
//
// SI key in hand, R12 length of the list, which is at R13.
TEXT ENTER, NOSPLIT, $8-72
	BEGIN

body:
	CMPQ SI, n+16(FP)
	JGE  second
	AHEAD(SI)
	HOME(SI)
	SCAN(0)
	FILTER
	SHRXL R10, 60(BX), R10
	ANDL $1, R10
	ANDL $0x7fff, AX
	ORL  AX, R10
	NOTL CX
	ANDL $0x7fff, CX
	TZCNTL CX, CX
	ADCL $0, R10
	LEAQ (BX)(CX*4), CX
	MOVL 4(DX), AX
	ORL  12(DX), AX
	ADDQ $8, DX
	MOVL SI, (R13)(R12*4)
	INCQ SI
	// R10: another entry has the tag, or may have and went past, or there is no room. Then
	// the entry goes to a place that nobody reads, and the key onto the list.
	LEAQ 64(BX), R14
	NEGL R10
	CMOVQNE DX, CX
	CMOVQNE R14, BX
	ADCQ $0, R12
	MOVL AX, (CX)
	PREFETCHT0 (BX)
	JMP  body

second:
	XORQ SI, SI
	XORQ DI, DI
	MOVQ buckets+32(FP), AX
	SHLQ $6, AX
	ADDQ R11, AX
	MOVQ AX, end-8(SP)

next:
	CMPQ SI, R12
	JGE  out
	MOVL (R13)(SI*4), R14
	INCQ SI
	HOME(R14)
	XORL R15, R15

	// From the home bucket to the last that the key may have gone to, and on until there
	// is room: R15 is the first free slot, R8 its bucket.
walk:
	SCAN(0)
	TESTL $0x7fff, AX
	JNZ  leave
	TESTQ R15, R15
	JNZ  last
	NOTL CX
	ANDL $0x7fff, CX
	JZ   further
	TZCNTL CX, CX
	LEAQ (BX)(CX*4), R15
	MOVQ BX, R8

last:
	FILTER
	SHRXL R10, 60(BX), AX
	TESTL $1, AX
	JZ   put

further:
	ADDQ $64, BX
	CMPQ BX, end-8(SP)
	JNE  onward
	MOVQ R11, BX

onward:
	// Once around it is nowhere: in a small table all filters may have its bit.
	MOVL 0(DX), AX
	SHLQ $6, AX
	ADDQ R11, AX
	CMPQ AX, BX
	JNE  walk
	TESTQ R15, R15
	JZ   walk

put:
	MOVL 4(DX), AX
	ORL  12(DX), AX
	MOVL AX, (R15)
	MOVL 0(DX), BX
	SHLQ $6, BX
	ADDQ R11, BX
	FILTER

passed:
	CMPQ BX, R8
	JEQ  next
	MOVL 60(BX), AX
	BTSL R10, AX
	CMPB AX, $255
	JEQ  counted
	INCL AX

counted:
	MOVL AX, 60(BX)
	ADDQ $64, BX
	CMPQ BX, end-8(SP)
	JNE  passed
	MOVQ R11, BX
	JMP  passed

leave:
	MOVL R14, (R13)(DI*4)
	INCQ DI
	JMP  next

out:
	VZEROUPPER
	MOVQ DI, left+64(FP)
	RET

// func take(keys *uint64, blocks *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (left int)
//
// Three passes. The first finds candidates and prefetches their units: R14 is the length of
// the list, at R13, of the keys that have none, R12-R14 so far have one and are listed from
// R13+n on. The second compares the whole keys of those and frees their slots. The third
// searches on for the others.
TEXT TAKE, NOSPLIT, $16-72
	BEGIN
	MOVQ n+16(FP), R15
	XORQ R14, R14

find:
	CMPQ R12, R15
	JGE  found
	AHEAD(R12)
	HOME(R12)
	SCAN(0)
	MOVL R12, (R13)(R14*4)
	MOVQ R12, CX
	SUBQ R14, CX
	ADDQ R15, CX
	MOVL R12, (R13)(CX*4)
	INCQ R12
	ANDL $0x7fff, AX
	TZCNTL AX, CX
	ADCQ $0, R14
	MOVL CX, 8(DX)
	MOVL CX, R10
	ANDL $15, R10
	MOVL tagMask+40(FP), AX
	NOTL AX
	ANDL (BX)(R10*4), AX
	MOVL AX, 12(DX)
	UNIT
	ADDQ $64, BX
	CMPL CX, $32
	CMOVQEQ BX, DX
	PREFETCHT0 8(DX)
	JMP  find

found:
	SUBQ R14, R12

compare:
	CMPQ SI, R12
	JGE  compared
	LEAQ (R15)(SI*1), CX
	INCQ SI
	MOVL (R13)(CX*4), CX
	HOME(CX)
	MOVL 8(DX), R10
	LEAQ (BX)(R10*4), BX
	MOVL 12(DX), AX
	MOVL 4(DX), R10
	ORL  AX, R10
	CMPL R10, (BX)
	JNE  wrong
	UNIT
	MOVQ 8(DX), AX
	CMPQ AX, (R8)(CX*8)
	JNE  wrong
	MOVL $0, (BX)
	JMP  compare

wrong:
	// Another key with the same tag, or a key that the event has twice: put aside.
	LEAQ (DI)(R15*2), BX
	MOVL CX, (R13)(BX*4)
	INCQ DI
	JMP  compare

compared:
	MOVQ DI, odd-16(SP)
	XORQ SI, SI
	XORQ DI, DI
	MOVQ buckets+32(FP), AX
	SHLQ $6, AX
	ADDQ R11, AX
	MOVQ AX, end-8(SP)

next:
	CMPQ SI, R14
	JGE  aside
	MOVL (R13)(SI*4), R12
	INCQ SI
	HOME(R12)

	// On to the next bucket for as long as the key may have gone past.
walk:
	FILTER
	SHRXL R10, 60(BX), AX
	TESTL $1, AX
	JZ   leave
	ADDQ $64, BX
	CMPQ BX, end-8(SP)
	JNE  onward
	MOVQ R11, BX

onward:
	MOVL 0(DX), AX
	SHLQ $6, AX
	ADDQ R11, AX
	CMPQ AX, BX
	JEQ  leave
	SCAN(0)
	ANDL $0x7fff, AX
	JZ   walk
	TZCNTL AX, CX
	MOVL tagMask+40(FP), AX
	NOTL AX
	ANDL (BX)(CX*4), AX
	MOVL AX, 12(DX)
	UNIT
	MOVQ 8(DX), AX
	CMPQ AX, (R8)(R12*8)
	JNE  leave
	MOVL $0, (BX)(CX*4)
	// Each bucket from its home on has one less that went past; with the last one the
	// filter ends.
	MOVQ BX, R10
	HOME(R12)

passed:
	MOVL 60(BX), AX
	MOVBLZX AX, CX
	CMPL CX, $255
	JEQ  counted
	DECL AX
	XORL DX, DX
	CMPL CX, $1
	CMOVLEQ DX, AX
	MOVL AX, 60(BX)

counted:
	ADDQ $64, BX
	CMPQ BX, end-8(SP)
	JNE  more
	MOVQ R11, BX

more:
	CMPQ BX, R10
	JNE  passed
	JMP  next

leave:
	MOVL R12, (R13)(DI*4)
	INCQ DI
	JMP  next

aside:
	MOVQ odd-16(SP), AX
	TESTQ AX, AX
	JZ   out
	DECQ AX
	MOVQ AX, odd-16(SP)
	LEAQ (AX)(R15*2), BX
	MOVL (R13)(BX*4), CX
	MOVL CX, (R13)(DI*4)
	INCQ DI
	JMP  aside

out:
	VZEROUPPER
	MOVQ DI, left+64(FP)
	RET
