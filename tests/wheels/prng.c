// Shim for ProcessPrng in bcryptprimitives.dll, which Rust's std imports but Wine 8 lacks. Used only in Wine tests.
#include <windows.h>

#include <ntsecapi.h>

__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE bytes, SIZE_T length) {
    return RtlGenRandom(bytes, (ULONG)length);
}
