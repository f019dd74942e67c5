#include "textflag.h"

TEXT ·interceptGettime(SB), NOSPLIT, $0
	MOVQ runtime·vdsoClockgettimeSym(SB), AX
	MOVQ AX, ·originalGettime(SB)
	LEAQ gettime<>(SB), AX
	MOVQ AX, runtime·vdsoClockgettimeSym(SB)
	RET

// gettime wraps clock_gettime(DI, SI) in the calling convention of C. The third push aligns the stack.
TEXT gettime<>(SB), NOSPLIT|NOFRAME, $0
	PUSHQ DI
	PUSHQ SI
	PUSHQ SI
	MOVQ  ·originalGettime(SB), AX
	CALL  AX
	POPQ  SI
	POPQ  SI
	POPQ  DI
	TESTL DI, DI // CLOCK_REALTIME is 0
	JNZ   done
	MOVQ  ·wallOffset(SB), CX
	ADDQ  CX, (SI)

done:
	RET
