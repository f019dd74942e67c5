// Bundlers and file tracers include a package only if it is named literally, and treat it as optional only directly
// inside try. This module is CommonJS in both builds, because the compiler would move an import() into a callback.

/** Returns the optional S3 library, or the error that explains why it cannot be loaded. */
function requireS3(): typeof import("@aws-sdk/client-s3") | Error {
  try {
    return require(/* turbopackOptional: true */ "@aws-sdk/client-s3");
  } catch (error) {
    return error as Error;
  }
}

export = requireS3;
