//! POSIX error numbers. The protocol uses the values of Linux on x86-64 and AArch64; the rules use the names.

use crate::messages::Failure;

macro_rules! errnos {
    ($($name:ident = $number:literal,)*) => {
        $(
            #[doc = concat!("`", stringify!($name), "`; see errno(3).")]
            pub const $name: i32 = $number;
        )*
        const TABLE: &[(&str, i32)] = &[$((stringify!($name), $name)),*];
    };
}

errnos! {
    EPERM = 1,
    ENOENT = 2,
    EINTR = 4,
    EIO = 5,
    ENXIO = 6,
    E2BIG = 7,
    EBADF = 9,
    EAGAIN = 11,
    ENOMEM = 12,
    EACCES = 13,
    EFAULT = 14,
    EBUSY = 16,
    EEXIST = 17,
    EXDEV = 18,
    ENODEV = 19,
    ENOTDIR = 20,
    EISDIR = 21,
    EINVAL = 22,
    ENFILE = 23,
    EMFILE = 24,
    ENOTTY = 25,
    ETXTBSY = 26,
    EFBIG = 27,
    ENOSPC = 28,
    ESPIPE = 29,
    EROFS = 30,
    EMLINK = 31,
    EPIPE = 32,
    EDOM = 33,
    ERANGE = 34,
    EDEADLK = 35,
    ENAMETOOLONG = 36,
    ENOLCK = 37,
    ENOSYS = 38,
    ENOTEMPTY = 39,
    ELOOP = 40,
    ENODATA = 61,
    EREMOTE = 66,
    EPROTO = 71,
    EBADMSG = 74,
    EOVERFLOW = 75,
    EMSGSIZE = 90,
    EOPNOTSUPP = 95,
    ECONNRESET = 104,
    ENOBUFS = 105,
    ENOTCONN = 107,
    ETIMEDOUT = 110,
    EHOSTUNREACH = 113,
    ESTALE = 116,
    EDQUOT = 122,
    ECANCELED = 125,
}

/// The number for a name such as `ENOENT`.
pub fn number(name: &[u8]) -> Option<i32> {
    let entry = TABLE.iter().find(|(known, _)| known.as_bytes() == name);
    entry.map(|(_, number)| *number)
}

/// The name for a number, or `EIO` if the number is unknown.
pub fn name(number: i32) -> &'static str {
    let entry = TABLE.iter().find(|(_, known)| *known == number);
    entry.map_or("EIO", |(name, _)| name)
}

/// Builds a [`Failure`].
pub fn failure(errno: i32, message: impl Into<String>) -> Failure {
    let message = message.into();
    Failure { errno, message }
}
